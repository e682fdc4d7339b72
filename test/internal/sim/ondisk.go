package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"

	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/internal/diskcache"
	"rfs/internal/diskcache/cachetest"
	"rfs/internal/vfs"
)

// The first and the last worker have a disk cache, which survives their remounts. So does any actor in a story whose
// name begins with "caching".

// cacheSize is small, so that the cache gets full.
const cacheSize = 64 * diskcache.LeastCost

// cacheDisks has the disks by the names of their hosts.
type cacheDisks struct {
	mu  sync.Mutex
	all map[string]*vfs.Disk
}

// openCache gives a new client its disk cache, if its host has one. The host's previous process may still be using the
// disk, so the new client gets a copy, in the state that a kill or a power cut would leave.
func (c *cluster) openCache(m *mount, fs *client.FS) {
	name := m.host.Name
	if c.bug != "" || name != "client0" && name != "client2" && !strings.HasPrefix(name, "caching") { // a cache would hide some planted bugs
		return
	}
	d := &c.cacheDisks
	d.mu.Lock()
	disk := d.all[name]
	switch {
	case disk == nil:
		disk = vfs.NewDisk(0)
	case name == "client2":
		disk = disk.CrashClone(vfs.Crash{Keep: 95, Tear: 10}, rand.New(rand.NewPCG(c.seed, uint64(c.clients.Load()))))
	default:
		disk = disk.Fork()
	}
	if d.all == nil {
		d.all = map[string]*vfs.Disk{}
	}
	d.all[name] = disk
	d.mu.Unlock()
	m.cache = cachetest.Open(disk, cacheSize)
	fs.UseDiskCache(m.cache)
}

// reread reads a file that the worker has closed, through a handle that may use the cache. Other clients may write the file between the reads.
func (w *worker) reread(ctx context.Context, i, off, n int) error {
	if w.m.cache == nil {
		return nil
	}
	f, err := w.m.Open(ctx, w.ids[i], client.OpenRead)
	if err != nil {
		return err
	}
	for try := 0; try < 3 && err == nil; try++ {
		if err = w.read(ctx, i, f, off, n); try == 1 {
			pause.For(ctx, millis(w.rng, 500))
		}
	}
	return errors.Join(err, f.Close(ctx))
}
