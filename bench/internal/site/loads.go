package site

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// A load names an operation that callers repeat.
type load int

const (
	loadChmod load = iota
	loadStat
	loadCreate
	loadCreateMany
	loadSync
	loadWalk
	loadStream
	loadRead
	loadReserve
	loadGrow
)

// loads has the operations. Each returns how much it has done: calls, files, directories or bytes. Only chmod and stat
// may have several callers in one client.
var loads = [...]func(*lightClient, context.Context) (int, error){
	loadChmod:      (*lightClient).chmod,
	loadStat:       (*lightClient).stat,
	loadCreate:     func(c *lightClient, ctx context.Context) (int, error) { return c.create(ctx, 32) },
	loadCreateMany: func(c *lightClient, ctx context.Context) (int, error) { return c.create(ctx, 1000) },
	loadSync:       (*lightClient).writeSynced,
	loadWalk:       func(c *lightClient, ctx context.Context) (int, error) { return c.walk(ctx, c.space.Tree, treeDepth) },
	loadStream:     (*lightClient).stream,
	loadRead:       func(c *lightClient, ctx context.Context) (int, error) { return c.read(ctx, 64*kib) },
	loadReserve:    func(c *lightClient, ctx context.Context) (int, error) { return c.grow(ctx, mib) },
	loadGrow:       func(c *lightClient, ctx context.Context) (int, error) { return c.grow(ctx, 16*gib) },
}

// A lightClient stands for a mount of a job's space.
type lightClient struct {
	harness.Client
	number int
	space  *space

	made               int          // files in its home
	input, output, log *client.File // stay open after their first use
	buffer             []byte
	grown              int64 // bytes that it has charged to the quota
}

func (c *lightClient) home() rfs.InodeID    { return c.space.Homes[c.number] }
func (c *lightClient) anyFile() rfs.InodeID { return c.space.Files[rand.N(len(c.space.Files))] }

func (c *lightClient) newName() string {
	c.made++
	return "f" + strconv.Itoa(c.made)
}

// chmod is one command.
func (c *lightClient) chmod(ctx context.Context) (int, error) {
	_, err := c.FS.Setattr(ctx, c.anyFile(), attr.SetAttr{Mode: new(0o600 | rand.Uint32N(0o100))})
	return 1, err
}

// stat is one query.
func (c *lightClient) stat(ctx context.Context) (int, error) {
	_, err := c.FS.Getattr(ctx, c.anyFile())
	return 1, err
}

// create makes n empty files, and waits until the service has them.
func (c *lightClient) create(ctx context.Context, n int) (int, error) {
	for range n {
		f, _, err := c.FS.Create(ctx, c.home(), c.newName(), newFile(stormJob), client.OpenWrite)
		if err == nil {
			err = f.Close(ctx)
		}
		if err != nil {
			return 0, err
		}
	}
	return n, c.FS.SyncDir(ctx, c.home())
}

// writeSynced overwrites 4 KiB of the client's log, and waits until the disks have them.
func (c *lightClient) writeSynced(ctx context.Context) (int, error) {
	if err := c.overwrite(ctx, &c.log, 4*kib); err != nil {
		return 0, err
	}
	return 1, c.log.Sync(ctx)
}

// overwrite writes the first n bytes of one of the client's files, which it creates at the first use.
func (c *lightClient) overwrite(ctx context.Context, f **client.File, n int) (err error) {
	if *f == nil {
		if *f, _, err = c.FS.Create(ctx, c.home(), c.newName(), newFile(stormJob), client.OpenWrite); err != nil {
			return err
		}
	}
	_, err = (*f).WriteAt(ctx, stripe()[:n], 0)
	return err
}

// walk visits a tree as an interpreter imports its packages: it lists a directory, looks up half of its files, and
// enters the subdirectories in an order that the listing does not predict.
func (c *lightClient) walk(ctx context.Context, dir rfs.InodeID, depth int) (dirs int, _ error) {
	if err := list(ctx, c.FS, dir, false, fanOut+min(depth, 1)*fanOut); err != nil {
		return 0, err
	}
	for i := range fanOut / 2 {
		if _, err := c.FS.Lookup(ctx, dir, "f"+strconv.Itoa(i)); err != nil {
			return 0, err
		}
	}
	for i := range min(depth, 1) * fanOut {
		sub, err := c.FS.Lookup(ctx, dir, "d"+strconv.Itoa(i*3%fanOut))
		if err != nil {
			return 0, err
		}
		n, err := c.walk(ctx, sub.Inode, depth-1)
		if err != nil {
			return 0, err
		}
		dirs += n
	}
	return dirs + 1, nil
}

// list reads a short directory, and checks the number of its names.
func list(ctx context.Context, fs *client.FS, dir rfs.InodeID, attributes bool, want int) error {
	entries, _, err := fs.ReadDir(ctx, dir, 0, 100, attributes)
	if err == nil && len(entries) != want {
		err = fmt.Errorf("directory %v has %d names, want %d", dir, len(entries), want)
	}
	return err
}

var stripe = sync.OnceValue(func() []byte { return payload(4 * mib) })

// stream reads 1 MiB. Every eighth client writes a stripe instead, over its last one, so that the disk does not fill.
func (c *lightClient) stream(ctx context.Context) (int, error) {
	if c.number%8 != 0 {
		return c.read(ctx, mib)
	}
	if err := c.overwrite(ctx, &c.output, len(stripe())); err != nil {
		return 0, err
	}
	return len(stripe()), c.output.Flush(ctx)
}

// read fetches n bytes from the targets.
func (c *lightClient) read(ctx context.Context, n int) (_ int, err error) {
	if c.input == nil {
		if c.input, err = c.FS.Open(ctx, c.space.Data, client.OpenRead|client.OpenDirect); err != nil {
			return 0, err
		}
	}
	if len(c.buffer) != n {
		c.buffer = make([]byte, n)
	}
	return c.input.ReadAt(ctx, c.buffer, int64(rand.N(dataSize/n)*n))
}

// grow charges the job's quota as writes of 1 MiB do, but sends no bytes. It returns the number of MiB.
func (c *lightClient) grow(ctx context.Context, bytes int64) (int, error) {
	for range bytes / mib {
		c.grown += mib
		if err := c.Conn.Meta.Grow(ctx, c.space.Root, mib, func() int64 { return c.grown }); err != nil {
			return 0, err
		}
	}
	return int(bytes / mib), nil
}
