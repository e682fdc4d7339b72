package site

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs/bench/internal/harness"
	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/transport/arena"
)

// WorkerCommand is the hidden command of rfs-bench that calls Work.
const WorkerCommand = "site-worker"

// Work runs a part of a crowd, until the process is killed or the socket on its standard input closes.
func Work(ctx context.Context) error {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdin)
	var p plan
	if err := in.Decode(&p); err != nil {
		return err
	}
	clients, err := p.connect(ctx)
	if err != nil {
		return err
	}
	var last tally
	for {
		if err := out.Encode(last); err != nil {
			return err
		}
		var s shift
		if err := in.Decode(&s.order); err != nil {
			return err
		}
		last = s.run(ctx, clients)
	}
}

// connect starts the clients of a worker.
func (p *plan) connect(ctx context.Context) (clients []*lightClient, _ error) {
	cfg, err := config.LoadClient(p.Config)
	if err != nil {
		return nil, err
	}
	cfg.Transport.Streams, cfg.Transport.ArenaGrows = p.Links, false
	id, err := config.ReadKey(cfg.KeyFile)
	if err != nil {
		return nil, err
	}
	shared, err := arena.New(arena.Config{Bytes: 64 * gib}) // it maps only what is used
	if err != nil {
		return nil, err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for n := p.Worker; n < p.Clients; n += p.Workers {
		c := &lightClient{number: n, space: &p.Space}
		clients = append(clients, c)
		group.Go(func() (err error) {
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			if c.Conn, err = connect.OpenIn(shared, cfg, id, slog.New(slog.DiscardHandler)); err != nil {
				return err
			}
			if c.FS, _, err = c.Conn.JobFiles(ctx, stormJob.Name); err == nil {
				c.FS.DialAhead()
			}
			return err
		})
	}
	return clients, group.Wait()
}

// A shift is a worker's work on one order.
type shift struct {
	order

	mu    sync.Mutex
	tally tally
}

func (s *shift) run(ctx context.Context, clients []*lightClient) tally {
	// Requests would carry a deadline to the daemons. Those of a mount have none.
	ctx, cancel := context.WithCancel(ctx)
	end := s.Begin.Add(s.Time)
	if !s.Abandon {
		end = end.Add(patience)
	}
	defer time.AfterFunc(time.Until(end), cancel).Stop()
	s.Callers, s.tally.Timeline = cmp.Or(s.Callers, s.Clients), make([]int64, s.Time/tick)
	before := harness.OwnCounts()
	lapsed := make(chan int)
	go func() { lapsed <- countLapses(ctx, clients) }()
	var callers sync.WaitGroup
	for _, c := range clients {
		for n := c.number; c.number < s.Clients && n < s.Callers; n += s.Clients {
			callers.Go(func() { s.call(ctx, c, n) })
		}
	}
	callers.Wait()
	pause.For(ctx, time.Until(s.Begin.Add(s.Time)))
	cancel()
	s.tally.Lapsed, s.tally.Requests = <-lapsed, harness.OwnCounts().Since(before).Calls
	return s.tally
}

// call is the loop of caller n. Callers with a pace begin at even distances, and catch up when they were held up.
func (s *shift) call(ctx context.Context, c *lightClient, n int) {
	bound, cancel := c.FS.Bind(ctx)
	defer cancel()
	for due := s.Pace * time.Duration(n) / time.Duration(s.Callers); ; due += s.Pace {
		if wait := time.Until(s.Begin.Add(due)); wait > 0 && !pause.For(ctx, wait) {
			return
		}
		done, err := loads[s.Load](c, bound)
		if s.Abandon && ctx.Err() != nil {
			return
		}
		at := max(time.Since(s.Begin), 0)
		if s.count(done, at, err); err != nil || at >= s.Time {
			return
		}
	}
}

func (s *shift) count(done int, at time.Duration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := &s.tally
	if err != nil {
		t.Failed, t.Error = t.Failed+1, err.Error()
		return
	}
	t.Done += int64(done)
	if i := int(at / tick); i < len(t.Timeline) {
		t.Timeline[i] += int64(done)
	}
}

// countLapses looks at the clients' leases until ctx ends, and returns how many of them it has found expired.
func countLapses(ctx context.Context, clients []*lightClient) int {
	lapsed := map[int]bool{}
	for pause.For(ctx, 5*tick) {
		now := time.Now()
		for _, c := range clients {
			if c.Conn.Meta.LeaseUntil().Before(now) {
				lapsed[c.number] = true
			}
		}
	}
	return len(lapsed)
}
