package server

import (
	"context"
	"fmt"

	"rfs/internal/base/pause"
)

// A failed target refuses all requests. It is reported to the metadata service at once, so that clients continue
// without it. The server's owner then closes the server, repairs the directory if possible, and starts a new server.

// Failed is closed when a target has failed.
func (s *Server) Failed() <-chan struct{} { return s.failed.Done() }

// Err returns the reason why the first target failed. It is nil before Failed is closed.
func (s *Server) Err() error { return context.Cause(s.failed) }

// Barred returns the error with which the metadata service refused to re-register a target that was declared down but
// has not failed. It returns nil if there is no such target.
func (s *Server) Barred() error {
	for _, t := range s.targets {
		if why := t.barred.Load(); why != nil && t.down.Load() {
			return *why
		}
	}
	return nil
}

// Fail takes all targets out of service because of err.
func (s *Server) Fail(err error) {
	for _, t := range s.targets {
		s.fail(t, err)
	}
}

func (s *Server) fail(t *target, err error) {
	why := fmt.Sprintf("target %s failed: %v", t.name, err)
	if !t.failed.CompareAndSwap(nil, &why) {
		return
	}
	s.setFailed(err)
	s.log.Debug("target out of service", "target", t.name, "err", err) // the owner logs Err
	pause.Signal(s.agent.beat)
}
