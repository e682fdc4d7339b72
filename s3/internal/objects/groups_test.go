package objects

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// A bucket in group 1 is spread, and has the directory "two" in group 2.
func TestObjectsCrossBorders(t *testing.T) { synctest.Test(t, testObjectsCrossBorders) }

func testObjectsCrossBorders(t *testing.T) {
	ctx := context.Background()
	check := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	options := node.DevOptions{Replicas: 1, Groups: 3, Targets: 3, Scheme: "ec:2+1", Slots: 4, Unit: 64 << 10, Cell: 16 << 10}
	dev, err := node.Dev(config.WithSockets(ctx, simnet.Steady()), options)
	check(err)
	t.Cleanup(func() { check(dev.Close()) })
	var gateways [2]*Store // the spread bucket deals them different groups
	for i := range gateways {
		c, err := dev.Connect()
		check(err)
		fs, err := c.Files(ctx)
		check(err)
		gateways[i] = &Store{FS: resume.New(fs, false, nil, slog.New(slog.DiscardHandler)), Meta: c.Meta, Root: "/", UploadTime: time.Hour}
		t.Cleanup(func() {
			gateways[i].FS.Stop()
			check(errors.Join(fs.Close(ctx), c.Close()))
		})
	}
	s := gateways[0]
	top, err := s.FS.Mknod(ctx, rfs.RootInode, "data", attr.MknodSpec{Mode: attr.TypeDir | 0o755, Birth: attr.Birth{InGroup: true, Group: 1, Spread: true}})
	check(err)
	_, err = s.FS.Mknod(ctx, top.Inode, "two", attr.MknodSpec{Mode: attr.TypeDir | 0o755, Birth: attr.Birth{InGroup: true, Group: 2}})
	check(err)
	b, err := s.Bucket(ctx, superuser, "data")
	check(err)

	buffer, want := make([]byte, 32<<10), map[string]string{}
	bodyOf := func(text string) Body {
		return Body{Reader: strings.NewReader(text), Size: int64(len(text)), Buffer: buffer}
	}
	for key, size := range map[string]int{"small": 1, "new/small": 1, "two/small": 1, "two/new/large": 8 << 10} {
		want[key] = strings.Repeat(key, size)
		_, err := b.Put(ctx, Target{Key: key}, bodyOf(want[key]))
		check(err)
	}
	src, err := b.Open(ctx, "two/new/large")
	check(err)
	_, err = b.Copy(ctx, Target{Key: "copy"}, src, 0, src.Size, "", buffer)
	src.Close()
	check(err)
	want["copy"] = want["two/new/large"]

	for i, key := range []string{"joined0", "joined1", "two/joined"} {
		b, err := gateways[i%2].Bucket(ctx, superuser, "data")
		check(err)
		id, err := b.Begin(ctx, Target{Key: key}, "", "")
		check(err)
		parts, err := b.Upload(ctx, key, id)
		check(err)
		if parts.dir.top.Outer != 0 {
			t.Errorf("the parts of %s lie behind a border", key)
		}
		want[key] = strings.Repeat(key, 8<<10)
		part, err := parts.Put(ctx, 1, bodyOf(want[key]))
		check(err)
		_, err = b.Complete(ctx, key, id, Completion{Parts: []Part{{1, part.Digest}}})
		check(err)
	}

	var listed []Deletion
	for q := (Query{Most: 3}); ; {
		page, err := b.List(ctx, q)
		check(err)
		for _, o := range page.Objects {
			r, err := b.Open(ctx, o.Key)
			check(err)
			got, err := io.ReadAll(r.section(ctx, 0, r.Size))
			if r.Close(); err != nil || string(got) != want[o.Key] {
				t.Errorf("%s has %d bytes, %.20q: %v", o.Key, len(got), got, err)
			}
			listed = append(listed, Deletion{Key: o.Key})
		}
		if q.After = page.Next; page.Next == "" {
			break
		}
	}
	if len(listed) != len(want) {
		t.Errorf("the listing has %v", listed)
	}
	check(errors.Join(b.Delete(ctx, listed...)...))
	check(b.Remove(ctx))
}

func TestAGroupThatIsDownStopsNoListOfBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := context.Background()
		check := func(err error) {
			if t.Helper(); err != nil {
				t.Fatal(err)
			}
		}
		dev, err := node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Targets: 2, Scheme: "replica:2", Slots: 1})
		check(err)
		defer dev.Close()
		c, err := dev.Connect()
		check(err)
		defer c.Close()
		first, err := c.Meta.Groups(ctx)
		check(err)
		for i, name := range []string{"down", "works"} {
			g, err := c.Meta.AddGroup(ctx, first[0].Replicas[i])
			check(err)
			maker, err := dev.Connect()
			check(err)
			fs, err := maker.Files(ctx)
			check(err)
			_, err = fs.Mknod(ctx, rfs.RootInode, name, attr.MknodSpec{Mode: attr.TypeDir | 0o700, Birth: attr.Birth{InGroup: true, Group: g.Number}})
			check(errors.Join(err, fs.Close(ctx), maker.Close()))
		}
		check(dev.StopMeta(0))
		fs, err := c.Files(ctx)
		check(err)
		defer fs.Close(ctx)
		s := &Store{FS: resume.New(fs, false, nil, slog.New(slog.DiscardHandler)), Meta: c.Meta, Root: "/"}
		defer s.FS.Stop()
		if all, err := s.Buckets(ctx, superuser); len(all) != 2 || err != nil {
			t.Errorf("the buckets are %v, %v", all, err)
		}
	})
}
