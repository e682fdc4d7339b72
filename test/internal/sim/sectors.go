package sim

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"syscall"
	"time"

	"rfs/internal/base/pause"
	"rfs/server"
	"rfs/transport/wire"
)

// hasBadSectors is true for every third seed, once the daemons of earlier releases are gone.
func (c *cluster) hasBadSectors() bool { return c.seed%3 == 0 && !c.anyReleased() }

// spoil makes sectors of a storage daemon's payload, headers, catalog and of the given files unreadable. The function
// returned makes them good again.
func (c *cluster) spoil(d *daemon, rng *rand.Rand, files ...string) (mend func()) {
	c.log.Info("sim: bad sectors", "at", d.name)
	unlessGone := func(err error) { // each format has only some files, and the store removes others meanwhile
		if !errors.Is(err, fs.ErrNotExist) {
			c.must(d.name, err)
		}
	}
	for _, dir := range []string{"t/segments/", "t/catalog/"} {
		names, err := d.disk.List(dir)
		unlessGone(err)
		for _, name := range names {
			files = append(files, dir+name)
		}
	}
	bad := map[string][]int64{}
	for _, name := range files {
		written, err := d.disk.Written(name)
		unlessGone(err)
		for _, off := range written {
			if rng.IntN(50) == 0 {
				bad[name] = append(bad[name], off)
			}
		}
	}
	set := func(errno syscall.Errno) {
		for name, offsets := range bad {
			for _, off := range offsets {
				unlessGone(d.disk.Spoil(name, off, errno))
			}
		}
	}
	set([]syscall.Errno{syscall.EIO, syscall.ENODATA}[rng.IntN(2)])
	return func() { set(0) }
}

// spoilForAWhile gives one target bad sectors for a few seconds, so that clients, folds and deletions run into them.
// It then restores the remaining ones, because the next fault may take out m other targets. It spares the checksums,
// because a write into a bad page of them erases the others for good.
func (c *cluster) spoilForAWhile(rng *rand.Rand) error {
	d := c.stores[rng.IntN(len(c.stores))]
	defer c.spoil(d, rng)()
	time.Sleep(millis(rng, 4000))
	return d.inService()
}

// spoilAndScrub gives each target in turn bad sectors for good, and waits for its scrub.
func (c *cluster) spoilAndScrub(ctx context.Context, rng *rand.Rand) error {
	for _, d := range c.stores {
		c.spoil(d, rng, "t/sums")
		if err := errors.Join(c.scrub(ctx, d), d.inService()); err != nil {
			return fmt.Errorf("scrub of %s: %w", d.name, err)
		}
	}
	return nil
}

// scrub asks a target for a pass, and waits for its end.
func (c *cluster) scrub(ctx context.Context, d *daemon) error {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	conn, err := c.transport(c.metas[0].run.host).Dial(ctx, d.node.Addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	for flags := uint8(wire.FlagScrub); pause.For(ctx, 200*time.Millisecond) && d.inService() == nil; {
		rep, err := conn.Call(ctx, wire.OpScrub, wire.AppendCommon(nil, &wire.Common{Target: d.id, Flags: flags}), nil, nil)
		if err != nil {
			return err
		}
		if rep.Status != wire.StatusOK { // the target has not found the new metadata leader yet
			continue
		}
		if r, err := wire.DecodeScrubReply(rep.Header); err != nil || !r.Asked {
			return err
		}
		flags = 0
	}
	return ctx.Err()
}

// inService returns an error if the target has left for another reason than a full disk.
func (d *daemon) inService() error {
	if err := d.run.failure(); err != nil && !errors.Is(err, server.ErrCrowded) {
		return fmt.Errorf("%s has left because of bad sectors: %w", d.name, err)
	}
	return nil
}
