package state

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/invariants"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// stage applies commands as one batch, and does not write it. It reports whether the batch has read from Pebble.
func (m *machine) stage(cmds ...*metapb.Command) (read bool) {
	m.t.Helper()
	_, err := m.s.Stage(m.index+uint64(len(cmds)), 1, func(t *Tx) error {
		for _, cmd := range cmds {
			m.index++
			m.s.Apply(t, m.index, proto.CloneOf(cmd))
		}
		read = t.changes.pinned != nil
		return t.Err
	})
	metatest.OK(m.t, err)
	return read
}

func createExcl(dir uint64, name string) *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: []byte(name), Excl: true}}}
}

func unlinkName(dir uint64, name string) *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: dir, Name: []byte(name)}}}
}

func TestReadersSeeStagedBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFS(t)
		f.apply(createExcl(1, "old"))
		f.stage(createExcl(1, "new"))
		f.stage(unlinkName(1, "old"))
		f.s.cache = new(cache)
		for name, st := range map[string]wire.Status{"old": wire.StatusNotFound, "new": wire.StatusOK} {
			f.want(f.query(&metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: 1, Name: []byte(name)}}}), st)
		}
		list, listed := &metapb.Query{Op: &metapb.Query_Readdir{Readdir: &metapb.Readdir{Inode: 1}}}, make(chan *metapb.Response)
		go func() { listed <- f.query(list) }()
		synctest.Wait()
		metatest.OK(t, f.s.Write(commitUnsynced))
		if all := (<-listed).GetEntries(); len(all) != 1 || string(all[0].GetName()) != "new" {
			t.Errorf("the listing is %v", all)
		}

		f.stage(createExcl(1, "lost"))
		broken := errors.New("broken disk")
		_ = f.s.Write(func(*pebble.Batch) error { return broken })
		if rep, err := f.s.Read(0, list); !errors.Is(err, broken) {
			t.Errorf("after a failed write the listing is %v, %v", rep, err)
		}
	})
}

func TestPrefetchedCommandsReadNoDiskUnderTheLock(t *testing.T) {
	if invariants.Enabled {
		t.Skip("the invariants compare the cache with the store")
	}
	f := newFS(t)
	for _, prefetch := range []bool{false, true} {
		old := fmt.Sprint("old", prefetch)
		f.apply(createExcl(1, old))
		cmds := []*metapb.Command{createExcl(1, fmt.Sprint("new", prefetch)), unlinkName(1, old)}
		if f.s.cache = new(cache); prefetch {
			f.s.Prefetch(cmds...)
		}
		if read := f.stage(cmds...); read == prefetch {
			t.Errorf("prefetched: %v, read under the lock: %v", prefetch, read)
		}
		metatest.OK(t, f.s.Write(commitUnsynced))
	}
}

// A reader that is overtaken by a change of its key must not bring the old value back.
func TestASlowReaderCachesNoOldValue(t *testing.T) {
	for generations := range 3 {
		h, k := new(cache), keyOf(0, kInode).ino(1)
		began := h.now()
		h.put(keyValue{string(k), []byte("new")})
		for range generations {
			h.size = cacheBytes + 1
			h.put(keyValue{string(keyOf(0, kInode).ino(2)), nil})
		}
		h.fill(began, k, []byte("old"))
		if v, _ := h.get(k); string(v) == "old" {
			t.Errorf("the old value is back after %d generations", generations)
		}
	}
}

// pipelined returns the pairs of a new machine that has applied all commands as a replica would: in batches of many
// sizes, with Prefetch and Write beside them. Its cache keeps next to nothing.
func (m *machine) pipelined() map[string]string {
	again := newMachine(m.t)
	var wg sync.WaitGroup
	for log, n := m.log, 1; len(log) > 0; n = n%23 + 1 {
		some := log[:min(n, len(log))]
		log = log[len(some):]
		wg.Go(func() { again.s.Prefetch(some...) })
		again.stage(some...)
		wg.Go(func() { metatest.OK(m.t, again.s.Write(commitUnsynced)) })
		again.s.cache.mu.Lock()
		again.s.cache.size = cacheBytes + 1
		again.s.cache.mu.Unlock()
	}
	wg.Wait()
	return again.pairs()
}

// appliesAlike applies the beginning of a log to two new machines: in batches, and one by one with restarts. Both must
// store the same bytes after each batch.
func appliesAlike(log []*metapb.Command, steady, restarting *machine) {
	const most, batch, restartEvery = 200, 41, 13
	t := steady.t
	for some := range slices.Chunk(log[:min(len(log), most)], batch) {
		steady.stage(some...)
		metatest.OK(t, steady.s.Write(commitUnsynced))
		for _, cmd := range some {
			if restarting.index%restartEvery == 0 {
				restarting.s = New(restarting.s.staged.db)
				metatest.OK(t, restarting.s.OpenHalf(HalfA))
			}
			restarting.apply(proto.CloneOf(cmd))
		}
		if a, b := steady.pairs(), restarting.pairs(); !maps.Equal(a, b) {
			for k, v := range maps.Clone(a) {
				if w, has := b[k]; has && w == v {
					delete(a, k)
					delete(b, k)
				}
			}
			t.Errorf("up to command %d, batches store %q, and single commands %q", steady.index, a, b)
			return
		}
	}
}
