package twin

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// keepUpgrading upgrades a mount until end is called, or an upgrade fails. The pauses let the kernel cache names again.
func (s *Site) keepUpgrading(m *mount) (end func() (done int, err error)) {
	ctx, stop := context.WithCancel(context.Background())
	done, failed := 0, make(chan error, 1)
	go func() {
		var err error
		for err == nil && pause.For(ctx, pause.Jitter(time.Second)) {
			if err = s.command(s.bin+"/rfs", "mount", "--upgrade", m.point); err == nil {
				done++
			}
		}
		failed <- err
	}()
	return func() (int, error) {
		stop()
		err := <-failed
		return done, err
	}
}
