package node

import (
	"context"
	"errors"
	"fmt"

	"rfs/chunkstore"
	"rfs/internal/vfs"
	"rfs/node/health"
)

var errRebuilding = errors.New(health.NewIndex)

// needsIndex reports whether a target that failed with err needs its index rebuilt. A read error counts only if the
// file is still unreadable, so that a brief outage of the disk does not cause a rebuild.
func needsIndex(disk vfs.FS, err error) bool {
	name := vfs.Unreadable(err)
	return chunkstore.Damaged(err) && (name == "" || vfs.Unreadable(vfs.ReadThrough(disk, name)) != "")
}

// rebuildIndex rebuilds the target's index from its catalog and its log. Anything missing there is restored from
// the other targets, because the target then registers as unclean and scrubs all its data.
func (b *bay) rebuildIndex(ctx context.Context, disk vfs.FS, why error) error {
	if why != nil { // otherwise the error was logged when the target failed
		b.d.log.Error("target is damaged", "target", b.name, "dir", b.cfg.Dir, "err", why)
	}
	b.rebuilt.Store(0)
	b.setFailure(errRebuilding)
	was, err := recallTarget(b.d.cfg.Node.StateDir, b.cfg.Dir)
	if err != nil {
		return err
	}
	o := chunkstore.Options{Dir: b.cfg.Dir, FS: disk, ClusterID: b.d.identity.ID, TargetID: was.Target, Opens: was.Opens, Log: b.d.log}
	rep, err := chunkstore.Rebuild(ctx, o, func(done, total int64) { b.rebuilt.Store(100 * done / max(total, 1)) })
	if err != nil {
		return fmt.Errorf("make a new index: %w", err)
	}
	b.rebuilds.Add(1)
	b.d.log.Warn("target has a new index; the other targets and a scrub restore what is missing", "target", b.name, "dir", b.cfg.Dir,
		"shards", rep.Shards, "bad_headers", rep.BadHeaders, "dropped", rep.Dropped)
	return nil
}
