package node

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/simnet"
	"rfs/internal/tenure"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// snapshot copies a directory. The function returned puts the copy in its place.
func (b *build) snapshot(dir string) (putBack func()) {
	image := b.t.TempDir()
	metatest.OK(b.t, os.CopyFS(image, os.DirFS(dir)))
	return func() { metatest.OK(b.t, errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(image)))) }
}

// withMetaOff calls do with the directory of the stopped replica.
func (b *build) withMetaOff(do func(dir string)) {
	metatest.OK(b.t, b.StopMeta(0))
	do(b.daemon("meta", 0).Meta.Dir)
	metatest.OK(b.t, b.StartMeta(b.t.Context(), 0))
}

func (b *build) awaitRollbackFound() {
	waitFor(b.t, "the replica stops", func() bool {
		return strings.Contains(strings.Join(b.Meta(0).Health(b.t.Context()), "\n"), "put back to an older state")
	})
	if err := b.StopMeta(0); err != nil && !strings.Contains(err.Error(), "diverged") {
		b.t.Error(err)
	}
}

// The disk of the only replica is put back to a time before slots moved, and before a space was extended.
func TestMetadataIsPutBack(t *testing.T) {
	for name, story := range map[string]func(b *build, old, current func()){
		"and recovered": func(b *build, old, _ func()) {
			b.withMetaOff(func(string) { old() })
			b.awaitRollbackFound()
			b.stop(0, 2, 3, 4)
			metatest.OK(b.t, b.StartMeta(b.t.Context(), 0))
			b.awaitRollbackFound() // by its own record
			b.start(0, 2, 3, 4)
			recoverMeta(b.t, b.DevCluster, nil)
		},
		"while the targets are off": func(b *build, old, _ func()) {
			b.stop(0, 2, 3, 4)
			b.withMetaOff(func(string) { old() })
			time.Sleep(5 * time.Minute) // the space's old deadline passes
			b.start(0, 2, 3, 4)
			b.awaitRollbackFound()
			recoverMeta(b.t, b.DevCluster, nil)
		},
		"and the current disk returns": func(b *build, old, current func()) {
			b.withMetaOff(func(string) { old() })
			b.awaitRollbackFound()
			b.withMetaOff(func(string) { current() })
		},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			b, ctx := newBuild(t, 1, 1), t.Context()
			x := newTenant(t, b.DevCluster)
			_, err := b.admin.Meta.CreateJob(ctx, attr.JobSpec{Name: "job", TTL: time.Minute, Force: true})
			x.ok(err)
			b.want["/jobs/job/result"] = b.want["/large"]
			x.write("/jobs/job/result", b.want["/large"].bytes, 0)
			x.ok(x.Close(ctx))
			var old, current func()
			b.withMetaOff(func(dir string) { old = b.snapshot(dir) })
			_, err = b.admin.Meta.ExtendJob(ctx, "job", time.Hour, true)
			x.ok(err)
			b.move()
			story(b, func() { current = b.snapshot(b.daemon("meta", 0).Meta.Dir); old() }, func() { current() })
			b.check()
		})
	}
}

// More stores than the parity covers forget a synced write to a sparse file. It must not read as zeros.
func TestStoresForgetAWrite(t *testing.T) {
	for name, forget := range map[string]func(dir string, putBack func()) error{
		"old images": func(_ string, putBack func()) error { putBack(); return nil },
		"old images without a record": func(dir string, putBack func()) error {
			putBack()
			return os.Remove(dir + "/" + tenure.FileName)
		},
		"logs that were cut": func(dir string, _ func()) error {
			return errors.Join(os.Truncate(dir+"/log/0", 0), os.Truncate(dir+"/log/1", 0))
		},
		"new indexes without a catalog": func(dir string, _ func()) error {
			return errors.Join(os.RemoveAll(dir+"/index"), os.RemoveAll(dir+"/catalog"), os.RemoveAll(dir+"/log"))
		},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			b, ctx := newBuild(t, 1, 1), t.Context()
			dirs := []string{b.Target(0).cfg.Storage.Targets[0].Dir, b.Target(1).cfg.Storage.Targets[0].Dir}
			b.stop(0, 1)
			images := []func(){b.snapshot(dirs[0]), b.snapshot(dirs[1])}
			b.start(0, 1)
			b.check()
			x := newTenant(t, b.DevCluster)
			x.write("/sparse", b.want["/large"].bytes, 2*smallStripe)
			x.ok(x.Close(ctx))
			b.stop(0, 1)
			x.ok(errors.Join(b.WaitUp(ctx, 1), forget(dirs[0], images[0]), forget(dirs[1], images[1])))
			b.start(0, 1)

			wait, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			if _, err := b.WaitMap(wait, func(m *placement.Map) bool { return slices.ContainsFunc(b.ids[:2], m.IsUp) }); err == nil {
				t.Error("a target returns before it is declared lost")
			}
			x.ok(errors.Join(b.admin.Meta.DeclareLost(ctx, b.ids[0]), b.admin.Meta.DeclareLost(ctx, b.ids[1])))
			waitSynced(t, b.DevCluster)
			f, err := connectFS(t, b.DevCluster).OpenPath(ctx, "/sparse", client.OpenRead)
			x.ok(err)
			if _, err := f.ReadAt(ctx, make([]byte, 10), 2*smallStripe); !errors.Is(err, rfs.ErrCorrupt) {
				t.Errorf("the lost bytes give %v", err)
			}
			x.ok(f.Close(ctx))
		})
	}
}
