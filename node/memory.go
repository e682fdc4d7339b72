package node

import (
	"rfs/chunkstore"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/vfs"
	"rfs/transport/arena"
)

// A diskMemory is the memory for the payload of one target's requests. A hung disk ties up the memory of all requests
// to its target, so each target has a limit of its own.
type diskMemory struct {
	*arena.Budget
	// own is set if the target has chunks to itself, which can lie on the disk's NUMA node and be registered with its
	// rings.
	own *arena.Arena
}

const (
	// minOwnMemory has room for a partly used block of each of the arena's size classes, and for large buffers besides.
	minOwnMemory = 64 << 20
	// minDiskMemory lets a target receive one payload while it writes another.
	minDiskMemory = 2 * chunkstore.MaxPayload
)

// divideMemory divides bytes of an arena among targets. If that leaves each less than minDiskMemory, their limits
// overlap.
func divideMemory(a *arena.Arena, bytes int64, targets int) []diskMemory {
	all, shared := make([]diskMemory, targets), a.Budget(bytes)
	for i := range all {
		if each := bytes / int64(targets); each >= minOwnMemory {
			own := a.Part(each)
			all[i] = diskMemory{own.Budget(each), own}
		} else {
			all[i].Budget = shared.Share(max(each, minDiskMemory))
		}
	}
	return all
}

// placeNear makes the memory come from the NUMA node of dir's disk.
func (m diskMemory) placeNear(disk vfs.FS, dir string) {
	if m.own != nil {
		m.own.PreferNode(int(vfs.NodeOf(disk, dir)))
	}
}

// fileSystem returns the operating system's file system, with queues that read into this memory. Each ring's
// registration counts against the limit of locked memory, and so may the rings themselves. The memory is therefore
// registered only if the limit suffices for all.
func (m diskMemory) fileSystem(cfg *config.Daemon) vfs.FS {
	o := vfs.QueueOptions{NoRing: !cfg.Storage.IOUring}
	if m.own != nil && host.LockableMemory()/vfs.MaxRings >= cfg.Transport.Arena.Bytes {
		o.Memory = ringMemory{m.own}
	}
	return vfs.NewOS(o)
}

// ringMemory is an arena as vfs.Memory.
type ringMemory struct{ *arena.Arena }

func (m ringMemory) Mapped() int64 { return m.Stats().Mapped }
