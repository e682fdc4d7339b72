package mount

import (
	"context"
	"errors"
	"os"
	"time"

	"rfs/internal/base/pause"
)

const noHolder = "the mount has no holder, and ends if this process is killed"

// guards keeps a watchdog and a holder running. They share a pipe, so both are replaced if one is killed.
type guards struct {
	cancel  context.CancelFunc
	stopped chan struct{}
}

// stop ends both. It may be called again.
func (g *guards) stop() {
	g.cancel()
	<-g.stopped
}

// guards starts the guards at its first call.
func (s *Server) guards() *guards {
	s.guarded.Do(func() { s.guarding = s.guard() })
	return s.guarding
}

func (s *Server) guard() *guards {
	const rest = 100 * time.Millisecond // whoever kills all processes of a job gets to this one meanwhile
	ctx, cancel := context.WithCancel(context.Background())
	killed, stopped := make(chan struct{}, 1), make(chan struct{})
	end := s.startGuards(killed)
	go func() {
		defer close(stopped)
		for pause.Await(ctx, killed) == nil && pause.For(ctx, rest) {
			s.cfg.Log.Warn("the mount's holder or watchdog was killed: starting new ones")
			end()
			killed = make(chan struct{}, 1)
			end = s.startGuards(killed)
		}
		end()
	}()
	return &guards{cancel, stopped}
}

func (s *Server) startGuards(ended chan struct{}) (stop func()) {
	var stops []func()
	fromHolder, toWatchdog, err := os.Pipe()
	if err == nil {
		defer func() { _ = errors.Join(fromHolder.Close(), toWatchdog.Close()) }()
		stop, err = startWatchdog(s.conn, fromHolder, ended)
	}
	if err == nil {
		stops = append(stops, stop)
	} else {
		s.cfg.Log.Warn("the mount has no watchdog, which needs /bin/sh, and fusectl mounted on /sys/fs/fuse/connections: if this process is killed, "+
			"programs that map files may hang until root runs `umount -f`", "point", s.point, "err", err)
	}
	if s.fs.records != nil {
		if stop, err = s.startHolder(toWatchdog, ended); err == nil {
			stops = append(stops, stop)
		} else {
			s.cfg.Log.Warn(noHolder, "err", err)
		}
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}
