package staging

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// snapshotEnv tells the copying process which snapshot root has made for it. That process cannot make one itself,
// because its mount is detached and has no path that a command could use.
const snapshotEnv = "RFS_STAGING_SNAPSHOT"

// withSnapshot makes a snapshot of a space, calls use with its name, and removes it, also after an error or an
// interrupt.
func withSnapshot(ctx context.Context, space *subtree.Scope, use func(name string) error) error {
	name := fmt.Sprintf("%s%08x", state.StageOutPrefix, uint32(random.Uint64()))
	_, err := space.CreateSnapshot(ctx, name)
	for errors.Is(err, rfs.ErrQuota) && pause.For(ctx, time.Second) { // the policy wants more time between two snapshots
		_, err = space.CreateSnapshot(ctx, name)
	}
	made := err == nil
	if made {
		err = use(name)
	} else {
		err = fmt.Errorf("snapshot of the job's space: %w", admin.Plain(err))
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), admin.AskTimeout)
	defer cancel()
	// Always try to remove the snapshot, because an interrupted request may still have created it.
	if left := space.RemoveSnapshot(end, name); left != nil && made && !errors.Is(left, rfs.ErrNotFound) {
		return errors.Join(err, fmt.Errorf("the snapshot %s stays, and `rfs snapshot rm` removes it: %w", name, admin.Plain(left)))
	}
	return err
}

func isInSnapshot(info os.FileInfo) bool {
	return attr.IsSnapshot(rfs.InodeID(info.Sys().(*syscall.Stat_t).Ino))
}

// inSnapshot calls use with the directory of a new snapshot of a mounted space.
func inSnapshot(ctx context.Context, space string, use func(dir string) error) error {
	enter := func(name string) error {
		for _, way := range []string{attr.SnapshotsDir, attr.OtherSnapshotsDir} { // a real directory may have either name
			dir := filepath.Join(space, way, name)
			if info, err := os.Stat(dir); err == nil && isInSnapshot(info) {
				return use(dir)
			}
		}
		return fmt.Errorf("the snapshot %s is not in %s: move a directory of that name away", name, filepath.Join(space, attr.OtherSnapshotsDir))
	}
	if name := os.Getenv(snapshotEnv); name != "" && os.Getenv(CopierEnv) != "" {
		return enter(name)
	}
	p, err := new(admin.Mounts).Scopes()(ctx, space, true)
	if err != nil {
		return fmt.Errorf("snapshot of %s: %w", space, err)
	}
	defer p.Close()
	return withSnapshot(ctx, p, enter)
}

// stageSnapshotAsOwner is like stageAsOwner, but copies from a temporary snapshot, which root makes with its key.
func (order Order) stageSnapshotAsOwner(ctx context.Context, mountFlags []string) (err error) {
	fs, space, err := order.Connect(ctx)
	if err != nil {
		return errors.Join(err, dropManifest(order.Manifest, errors.Is(err, rfs.ErrNotFound)))
	}
	defer func() { err = errors.Join(err, fs.End()) }()
	began := false
	err = withSnapshot(ctx, &subtree.Scope{Service: fs.Cluster.Meta, Dir: space, IsDir: true}, func(name string) error {
		began = true
		return order.stageAsOwner(ctx, mountFlags, name)
	})
	if !began {
		return errors.Join(err, dropManifest(order.Manifest, false))
	}
	return err
}
