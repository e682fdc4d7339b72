package sim

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/access"
	"rfs/internal/tree/stock"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// stocked returns files as a staging names them.
func stocked(prefix string, all map[string][]byte) (files []*stock.File) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		var tree stock.Tree
		_, _ = tree.Write(all[name])
		files = append(files, &stock.File{Name: prefix + name, Size: int64(len(all[name])), Sum: tree.Root(), Mode: 0o644})
	}
	return files
}

// inStock makes one call on the story's directory, and checks that all files have an outcome. meta may stand in for the actor's service.
func (a actor) inStock(meta access.Meta, files []*stock.File, want wire.Status, call func(*stock.Dir, []*stock.File) error) {
	a.s.Helper()
	if meta == nil {
		meta = a.Meta().(access.Meta)
	}
	key := access.NewCluster(a.FS, meta)
	a.s.must(call(stock.In(a.s.ctx, access.DirAnchor(key, a.s.dir), 1), files))
	for _, f := range files {
		if f.Outcome != want {
			a.s.Fatalf("%s: %v, want %v", f.Name, f.Outcome, want)
		}
	}
}

// addClosed is what a mount does with files that a staging has closed.
func (s *story) addClosed(d *stock.Dir, files []*stock.File) error {
	return d.Add(s.ctx, files, func() {})
}

func TestKeptCopiesOutlastPowerCutsAndTheirFiles(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		keepFor := func(d time.Duration) { s.must(s.c.admin.SetStock(s.ctx, &metapb.SetStock{Keep: new(int64(d))})) }
		keepFor(time.Hour)
		a := s.actor("a")
		all := a.putAll()
		time.Sleep(100 * time.Millisecond) // until the service has heard of the closes. Nothing is flushed by then
		a.inStock(nil, stocked("", all), wire.StatusOK, s.addClosed)
		s.powerCut(a)

		b := s.actor("b")
		change := func(prefix string) {
			for name, p := range all {
				b.expect(prefix+name, p)
				b.putAt(prefix+name, []byte("!"), int64(len(p)/2))
				b.expect(prefix+name, slices.Concat(p[:len(p)/2], []byte("!"), p[len(p)/2+1:]))
				_, err := b.Unlink(s.ctx, s.dir, prefix+name)
				s.must(err)
			}
		}
		change("")
		b.inStock(nil, stocked("second-", all), wire.StatusOK, (*stock.Dir).Take)
		change("second-")
		keepFor(time.Second)
		time.Sleep(5 * time.Second)
		b.inStock(nil, stocked("late-", all), wire.StatusNotFound, (*stock.Dir).Take)
		s.must(s.c.deleted(s.ctx))
	})
}

// overwriting is a metadata service at whose first stamps a file is overwritten.
type overwriting struct {
	access.Meta
	overwrite, recorded func()
}

func (o overwriting) StampHashes(ctx context.Context, op *metapb.StampHashes) ([]*metapb.Response, error) {
	defer o.overwrite()
	return o.Meta.StampHashes(ctx, op)
}

func (o overwriting) RecordHashes(ctx context.Context, op *metapb.RecordHashes) error {
	defer o.recorded()
	return o.Meta.RecordHashes(ctx, op)
}

// The holder of a delegation overwrites a packed file without the service. The hash of the new bytes must not lead to the old ones.
func TestAFileThatIsOverwrittenWhileItIsHashedIsInNoStock(t *testing.T) {
	for _, untilRead := range variants(0, 100*time.Millisecond) {
		overwriteWhileHashed(t, untilRead)
	}
}

func overwriteWhileHashed(t *testing.T, untilRead time.Duration) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		a, b := s.actor("a"), s.actor("b")
		a.putAll()
		time.Sleep(100 * time.Millisecond)
		fresh := map[string][]byte{"f4": bytes.Repeat([]byte("n"), 100)}
		a.inStock(overwriting{a.Meta().(access.Meta), func() {
			f, err := a.OpenPath(s.ctx, "/d/f4", client.OpenWrite|client.OpenTruncate)
			s.must(err)
			_, err = f.WriteAt(s.ctx, fresh["f4"], 0)
			s.must(errors.Join(err, f.Close(s.ctx)))
			time.Sleep(untilRead)
		}, func() {
			key := access.NewCluster(b.FS, b.Meta().(access.Meta))
			files := stocked("", fresh)
			if s.must(stock.In(s.ctx, access.DirAnchor(key, rfs.RootInode), 2).Take(files)); files[0].Outcome != wire.StatusNotFound {
				t.Errorf("a take of the new bytes: %v", files[0].Outcome)
			}
		}}, stocked("", fresh), wire.StatusNotFound, s.addClosed)
	})
}
