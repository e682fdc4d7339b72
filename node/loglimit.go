package node

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"rfs/transport"
)

// An error can occur thousands of times a second. Therefore each call site may log at most logBurst lines in a
// logWindow. The last of these lines warns that further ones are suppressed, and the first line of the next window
// says how many were.
const (
	logBurst  = 50
	logWindow = 10 * time.Second
)

// limited is a log handler that enforces this rate limit, except for debug lines. It also adds the trace id from the
// record's context.
type limited struct {
	slog.Handler
	callSites *callSites
}

type callSites struct {
	mu sync.Mutex
	by map[uintptr]*callSite
}

// A callSite is a line of code that logs.
type callSite struct {
	begin          time.Time
	lines, dropped int
}

func newLimited(h slog.Handler) slog.Handler {
	return limited{h, &callSites{by: map[uintptr]*callSite{}}}
}

func (l limited) Handle(ctx context.Context, r slog.Record) error {
	if id := transport.TraceID(ctx); id != 0 {
		r.AddAttrs(slog.String("trace", strconv.FormatUint(id, 16)))
	}
	if r.Level >= slog.LevelInfo {
		line, before := l.callSites.count(r.PC, r.Time)
		switch {
		case line > logBurst:
			return nil
		case line == logBurst:
			r.AddAttrs(slog.String("more", "is not shown for up to "+logWindow.String()))
		case before > 0:
			r.AddAttrs(slog.Int("not_shown", before))
		}
	}
	return l.Handler.Handle(ctx, r)
}

// count returns this line's 1-based position in its window. For the first line, it also returns how many lines the
// previous window dropped.
func (p *callSites) count(pc uintptr, now time.Time) (line, before int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	x := p.by[pc]
	if x == nil {
		x = &callSite{begin: now}
		p.by[pc] = x
	}
	if now.Sub(x.begin) >= logWindow {
		before = x.dropped
		*x = callSite{begin: now}
	}
	if x.lines++; x.lines > logBurst {
		x.dropped++
	}
	return x.lines, before
}

func (l limited) WithAttrs(as []slog.Attr) slog.Handler {
	return limited{l.Handler.WithAttrs(as), l.callSites}
}

func (l limited) WithGroup(name string) slog.Handler {
	return limited{l.Handler.WithGroup(name), l.callSites}
}
