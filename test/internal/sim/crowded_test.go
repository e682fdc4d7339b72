package sim

import (
	"errors"
	"testing"
	"time"

	"rfs/client"
	"rfs/server"
)

// Other programs fill all disks while the metadata service has no leader, so that the map does not show it. No target takes the others for free, and leaves.
func TestFullTargetsStayAfterAnOutage(t *testing.T) {
	tell(t, func(s *story) {
		f := s.actor("a").open("f", client.OpenWrite)
		s.must(f.Sync(s.ctx))
		for _, d := range s.c.metas {
			d.run.host.Kill(false)
			s.c.reap(d.run.stop)
			d.disk, d.run = d.disk.Fork(), nil
		}
		for _, d := range s.c.stores {
			defer d.disk.Crowd(100 << 20)()
		}
		_, err := f.WriteAt(s.ctx, letters(stripeSize), 0) // a whole stripe leaves at once
		s.must(err)
		time.Sleep(2 * targetLease)
		for _, d := range s.c.metas {
			s.c.startMeta(d)
		}
		time.Sleep(10 * targetLease)
		for _, d := range s.c.stores {
			if err := d.run.failure(); errors.Is(err, server.ErrCrowded) {
				t.Errorf("%s has left: %v", d.name, err)
			}
		}
	})
}
