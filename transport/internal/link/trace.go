package link

import (
	"context"
	"time"

	"rfs/internal/observe/trace"
	"rfs/transport/wire"
)

// A stopwatch records a slow call in the trace.Work of its context. It does nothing if the context has none.
type stopwatch struct {
	work  *trace.Work
	addr  string
	began time.Duration
}

func (c *Conn) watch(ctx context.Context) stopwatch {
	w := trace.Of(ctx)
	if w == nil {
		return stopwatch{}
	}
	return stopwatch{w, c.addr.Address, trace.Now()}
}

// waited records the time spent waiting for credits, and restarts the stopwatch for the call itself.
func (s *stopwatch) waited() {
	if s.work != nil {
		from := s.began
		s.began = trace.Now()
		s.work.Note(trace.Step{From: from, To: s.began, Part: trace.Queue, Addr: s.addr})
	}
}

func (s *stopwatch) ended(id wire.RequestID, op wire.Op, hdr []byte, err error) {
	if s.work == nil {
		return
	}
	now := trace.Now()
	if now-s.began < trace.SlowCall {
		return
	}
	call := trace.Call{Name: trace.Name{ID: s.work.ID, Request: uint64(id), Op: uint16(op)}, Took: now - s.began, Failed: err != nil}
	if op < wire.OpMeta {
		c, _ := wire.DecodeCommon(hdr) // if this fails, the step names no target
		call.Target = c.Target
	}
	s.work.Note(trace.Step{From: s.began, To: now, Addr: s.addr, Call: call})
}
