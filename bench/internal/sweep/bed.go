package sweep

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
)

// A bed prepares a file system for each point, and measures the point. The points must be sorted by inOrder.
type bed struct {
	system harness.System
	worker *worker
	mounts []string
	place  string // the value of Point.Place for which the mounts are set up
	serial int    // numbers the directories of the points

	cluster *harness.Cluster // nil for other file systems
	space   rfs.InodeID      // the inode of the job's space
}

const jobName = "sweep"

func newBed(ctx context.Context, s harness.System) (b *bed, err error) {
	b = &bed{system: s}
	if b.cluster, _ = s.(*harness.Cluster); b.cluster != nil {
		space, err := b.cluster.NewSpace(ctx, jobName)
		if err != nil {
			return nil, err
		}
		b.space = space.Inode
	}
	b.worker, err = startWorker(ctx)
	return b, err
}

// has reports whether the sweep can set up a point: it makes quotas and snapshots only on its own cluster of rfs,
// and cannot mount a given directory a second time.
func (b *bed) has(p Point) bool {
	return b.cluster != nil || p.Place == plain && p.Age != snapshot && (p.Second == nobody || !b.isBare())
}

func (b *bed) isBare() bool {
	_, bare := b.system.(harness.Bare)
	return bare
}

// measure runs a point on a new mount, in a new directory. It returns nil if the file system does not support the
// point's access method.
func (b *bed) measure(ctx context.Context, p Point) (*Result, error) {
	b.serial++
	name := fmt.Sprint("p", b.serial)
	if err := b.prepare(ctx, p, name); err != nil {
		return nil, err
	}
	used := name
	if p.Age == snapshot && !p.writes() {
		used = filepath.Join(".snapshots", name, name)
	}
	res, err := b.run(p, used)
	if err == nil && p.Age == snapshot {
		err = b.account().RemoveSnapshot(ctx, name)
	}
	if err != nil {
		return nil, err
	}
	return res, b.do(p, 0, name, stepRemove)
}

// prepare creates the files of a point, brings them into the state that Point.Age names, and remounts.
func (b *bed) prepare(ctx context.Context, p Point, name string) error {
	aged := p.Age != absent && p.Age != fresh
	err := b.moveTo(ctx, p.Place)
	if err == nil && aged {
		err = b.do(p, 0, name, stepMake)
		if err == nil && b.isBare() {
			err = b.do(p, 0, name, stepEvict)
		}
	}
	if err == nil && p.Age == snapshot {
		_, err = b.account().CreateSnapshot(ctx, name)
	}
	if err != nil {
		return err
	}
	clients := 1
	if p.Second != nobody {
		clients = 2
	}
	if err := b.remount(ctx, clients); err != nil || aged {
		return err
	}
	return b.do(p, 0, name, stepMake)
}

// run measures a point whose files are prepared. The counts include the changes that the client reports afterwards.
func (b *bed) run(p Point, dir string) (*Result, error) {
	if p.Second != nobody {
		if err := b.do(p, 1, dir, stepVisit); err != nil {
			return nil, err
		}
	}
	before := harness.CountsOf(b.system)
	done, err := b.worker.do(request{stepRun, filepath.Join(b.mounts[0], dir), p})
	if err != nil || done.Unsupported {
		return nil, err
	}
	res := &Result{Point: p, Opens: p.opens(), Bytes: done.Bytes, Time: done.Time, Counts: harness.CountsOf(b.system).Since(before)}
	res.Counts.Stored = 0 // the files of earlier points are purged meanwhile
	if p.writes() {
		err = b.do(p, 0, dir, stepCheck)
	}
	return res, err
}

// moveTo sets up the mounts for a value of Point.Place. Once a user quota is set, it is never removed.
func (b *bed) moveTo(ctx context.Context, place string) error {
	switch place {
	case b.place:
		return nil
	case inJob:
		b.cluster.Job = jobName
	case userQuota:
		b.cluster.Job = ""
		if err := b.cluster.Dev.Admin().Meta.SetQuota(ctx, attr.UserAccount(uint32(os.Geteuid())), harness.Limit); err != nil {
			return err
		}
	}
	b.place = place
	return b.remount(ctx, 1)
}

func (b *bed) remount(ctx context.Context, clients int) (err error) {
	if b.mounts, err = harness.Remount(ctx, b.system, clients); err != nil {
		return err
	}
	return b.do(Point{}, 0, "warm", stepWarm)
}

// account returns the directory that the mounts show, for its snapshots.
func (b *bed) account() *subtree.Scope {
	p := &subtree.Scope{Service: b.cluster.Dev.Admin().Meta, Dir: rfs.RootInode, IsDir: true}
	if b.place == inJob {
		p.Dir = b.space
	}
	return p
}

// do tells the worker to run a step in a directory on the given client's mount.
func (b *bed) do(p Point, client int, dir string, s step) error {
	_, err := b.worker.do(request{s, filepath.Join(b.mounts[client], dir), p})
	return err
}
