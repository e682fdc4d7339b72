package sim

import (
	"context"
	"errors"
	"testing"
	"time"

	"rfs/client"
)

// A SYNC that waits for a target's old address must not block the later ones.
func TestFsyncFollowsAMovedTarget(t *testing.T) {
	tell(t, func(s *story) {
		ctx, cancel := context.WithTimeout(s.ctx, longestCall)
		defer cancel()
		f := s.actor("writer").open("f", client.OpenWrite)
		write := func() {
			_, err := f.WriteAt(ctx, contentOf("moved", slots*stripeSize), 0)
			s.must(errors.Join(err, f.Flush(ctx)))
		}
		write()
		d := s.c.stores[0]
		d.run.stop()
		d.run.host.Kill(false)
		time.Sleep(10 * time.Millisecond)
		first := make(chan error, 1)
		go func() { first <- f.Sync(ctx) }()
		d.run, d.name, d.node.Addr.Address = nil, "elsewhere", "elsewhere:7440"
		s.must(errors.Join(s.c.heal(ctx), <-first))
		write()
		s.must(errors.Join(f.Sync(ctx), f.Close(ctx)))
	})
}
