package group

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Disk monitors the free space on the disk that holds the store.
//
//	free >= reserve     the replica serves everything
//	free <  reserve     the replica is short: it passes leadership to one that is not. If there is none, the leader
//	                    refuses commands that make the state grow. The others go on in the reserve
//	free =  0           writes to the store wait for space. The others elect a leader; when there is space,
//	                    the replica follows it, and nothing was lost
//
// The replicas have the same state, and so fill their disks alike, except for the files of other programs.
type Disk struct {
	fs      vfs.FS
	dir     string
	log     *slog.Logger
	ctx     context.Context
	opening atomic.Bool // the store is being opened: a full disk is an error, and nothing waits
	free    atomic.Uint64
	reserve atomic.Uint64
	full    atomic.Bool
	crowd   atomic.Pointer[metapb.Response]
}

const (
	// The reserve is a twentieth of the disk, within these bounds. It leaves room for compactions of the store, for a
	// log of the usual size, and for names that clients have already made and will still report.
	minReserve = 64 << 20
	maxReserve = 2 << 30
	// spaceEvery is the interval between checks of the free space.
	spaceEvery = time.Second
)

// look reads the free space of the disk. If the file system does not report it, look assumes that there is enough.
func (d *Disk) look() {
	u, err := d.fs.GetDiskUsage(d.dir)
	if err != nil {
		u = vfs.DiskUsage{AvailBytes: maxReserve, TotalBytes: maxReserve}
	}
	d.free.Store(u.AvailBytes)
	d.reserve.Store(min(max(u.TotalBytes/20, minReserve), maxReserve, u.TotalBytes/2))
}

// Space returns the free bytes and the size of the reserve, as of the last check. It does no I/O.
func (d *Disk) Space() (free, reserve uint64) { return d.free.Load(), d.reserve.Load() }

// Short reports whether less than the reserve is free.
func (d *Disk) Short() bool { return d.Full() || d.free.Load() < d.reserve.Load() }

// spare returns the free bytes above the reserve.
func (d *Disk) spare() int64 {
	if d.Short() {
		return 0
	}
	return int64(d.free.Load() - d.reserve.Load())
}

// Full reports whether a write waits for space.
func (d *Disk) Full() bool { return d.full.Load() }

// Crowded returns the leader's refusal of commands that make the state grow, or nil if they are allowed. The caller
// must not modify the response.
func (d *Disk) Crowded() *metapb.Response { return d.crowd.Load() }

// String returns how full the disk is, and the remedy.
func (d *Disk) String() string {
	return fmt.Sprintf("the disk of meta.dir %s has %d MiB free, want %d: remove what other programs keep there, or enlarge it", d.dir, d.free.Load()>>20, d.reserve.Load()>>20)
}

// await is called when a write to the store finds no space. All writes wait until it returns, and are then tried
// again.
func (d *Disk) await() {
	if d.opening.Load() {
		return
	}
	d.full.Store(true)
	defer d.full.Store(false)
	d.log.Error("metadata replica waits for space", "remedy", d.String())
	for d.ctx.Err() == nil {
		if d.look(); d.free.Load() >= d.reserve.Load()/4 {
			d.log.Info("metadata replica goes on: there is space again", "dir", d.dir)
			return
		}
		pause.For(d.ctx, spaceEvery/4)
	}
}

func (g *Group) watchDisk() {
	for was := false; g.ctx.Err() == nil; pause.For(g.ctx, spaceEvery) {
		g.disk.look()
		short := g.disk.Short()
		if short != was {
			g.log.Warn("space for metadata", "short", short, "free", g.disk.free.Load(), "reserve", g.disk.reserve.Load(), "dir", g.cfg.Dir)
		}
		was = short
		if short && g.serves.Load() {
			g.handOver(func(id uint64) bool { return g.Peer(id).space == spaceEnough })
		}
		if g.serves.Load() {
			g.disk.crowd.Store(g.crowded())
		} else {
			g.disk.crowd.Store(nil)
		}
	}
}

// Followers report the space on their disks with these numbers. Replicas of release 0.1 report none.
const (
	spaceUnknown = iota
	spaceEnough
	spaceShort
)

func (d *Disk) report() uint32 {
	if d.Short() {
		return spaceShort
	}
	return spaceEnough
}

// crowded computes the value for Disk.Crowded. The leader refuses growth if the voters that are not short of space do
// not form a majority, or if none is known to have enough. If only the leader is short, it refuses nothing: it is
// about to hand over, and its reserve lasts until then.
func (g *Group) crowded() *metapb.Response {
	voters := g.latest.Load().Voters
	short, enough := 0, 0
	for _, id := range voters {
		space := g.Peer(id).space
		if id == g.ID() {
			space = g.disk.report()
		}
		switch space {
		case spaceShort:
			short++
		case spaceEnough:
			enough++
		}
	}
	if enough > 0 && len(voters)-short > len(voters)/2 {
		return nil
	}
	return metapb.Refuse(wire.StatusNoSpace, "no space for metadata on %d of %d replicas: remove files, or see `rfs status`; here %v", short, len(voters), g.disk)
}
