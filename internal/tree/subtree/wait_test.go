package subtree

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/internal/tree/access"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

// A job changes files below a directory.
type job struct {
	*client.FS
	dir  string
	file *client.File // is open for writing
}

func (j *job) play(ctx context.Context, steps string) {
	at := func(name string) (rfs.InodeID, string) {
		return must(j.Walk(ctx, path.Join(j.dir, path.Dir(name)))).Inode, path.Base(name)
	}
	for step := range strings.SplitSeq(steps, ";") {
		w := strings.Fields(step)
		dir, name := at(w[len(w)-1])
		switch w[0] {
		case "mkdir":
			must(j.Mknod(ctx, dir, name, attr.MknodSpec{Mode: attr.TypeDir | 0o755}))
		case "symlink":
			must(j.Mknod(ctx, dir, name, attr.MknodSpec{Mode: attr.TypeLink | 0o777, Target: strings.Replace(w[1], "~", j.dir, 1)}))
		case "open":
			j.file = must(j.CreatePath(ctx, path.Join(j.dir, w[1]), attr.CreateSpec{Mode: 0o644}, client.OpenWrite))
		case "close":
			must(0, j.file.Close(ctx))
		case "link":
			must(j.Link(ctx, j.file.Inode(), dir, name))
		case "rm":
			must(j.Unlink(ctx, dir, name))
		case "rmdir":
			must(j.Rmdir(ctx, dir, name))
		case "mv":
			from, old := at(w[1])
			must(0, j.Rename(ctx, from, old, dir, name, 0))
		}
	}
}

// noStreams is a service that lets its user begin no stream.
type noStreams struct{ access.Service }

func (noStreams) ChangeSubtree(context.Context, *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	return nil, rfs.ErrPermission
}

func TestWait(t *testing.T) { synctest.Test(t, testWait) }

// The wait begins after the first part of a story, and must end with the last. While nothing changes it looks nothing up.
func testWait(t *testing.T) {
	ctx := t.Context()
	d := must(node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4}))
	defer d.Close()
	here, there := must(d.Connect()), must(d.Connect())
	defer here.Close()
	defer there.Close()
	fs, other := must(here.Files(ctx)), must(there.Files(ctx))
	defer fs.Close(ctx)
	defer other.Close(ctx)
	var lookups atomic.Int64
	walk := func(ctx context.Context, name string, follow bool) (attr.Attr, error) {
		if lookups.Add(1); follow {
			return fs.Walk(ctx, name)
		}
		return fs.WalkNoFollow(ctx, name)
	}
	readlink := func(ctx context.Context, name string) (string, error) {
		a, err := walk(ctx, name, false)
		if err != nil || a.Type() != attr.TypeLink {
			return "", err
		}
		return fs.Readlink(ctx, a.Inode)
	}
	for i, c := range []struct{ path, story string }{
		{"a/b/f", "mkdir a | mkdir a/b; open a/b/f | close"},
		{"l", "open f | symlink f l | close"},
		{"l", "symlink ~/a/m l | mkdir a; symlink ../f a/m | open f; close"},
		{"l", "open f; close; symlink g l | symlink f new; mv new l"},
		{"l/../f", "mkdir a; mkdir a/b; symlink a/b l; open f; close | open a/f; close"},
		{"l/f", "mkdir a; mkdir b; symlink a l | rm l; symlink b l; open a/f; close | open b/f; close"},
		{"a/b/f", "mkdir a; mkdir a/b; open a/b/f | mv a old; close | mkdir a; mkdir a/b; open a/b/f; close"},
		{"a/f", "mkdir a | rmdir a | mkdir new; open new/f; close; mv new a"},
		{"f", "mkdir a; open f | link a/g | close"},
		{"f", "open f | link g; rm g | close"},
		{"f", "open f | rm f; close | mkdir f"},
	} {
		j, parts := &job{FS: other, dir: fmt.Sprint("/", i)}, strings.Split(c.story, "|")
		must(other.Mknod(ctx, rfs.RootInode, j.dir[1:], attr.MknodSpec{Mode: attr.TypeDir | 0o755}))
		j.play(ctx, parts[0])
		done := make(chan error, 2)
		for _, s := range []access.Service{here.Meta, noStreams{here.Meta}} {
			go func() { done <- ByNames(s, walk).Wait(ctx, j.dir+"/"+c.path, readlink) }()
		}
		for _, part := range parts[1:] {
			time.Sleep(2 * time.Second)
			lookups.Store(0)
			if time.Sleep(2 * time.Second); len(done) > 0 || lookups.Load() > 0 {
				t.Fatalf("%v: before %q, %d waits have ended, and %d paths were looked up", c, part, len(done), lookups.Load())
			}
			j.play(ctx, part)
		}
		if time.Sleep(2 * time.Second); len(done) != 2 {
			t.Fatalf("%v: %d of 2 waits have ended", c, len(done))
		} else if err := errors.Join(<-done, <-done); err != nil {
			t.Errorf("%v: %v", c, err)
		}
	}
}
