package crew

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"rfs/internal/agent"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
)

const (
	startLimit   = 2 * time.Minute  // timeout for a worker's first heartbeat
	silenceLimit = 30 * time.Second // timeout between two heartbeats
	endLimit     = 3 * time.Second  // timeout for a process to exit once its workers are gone
)

// ErrGone is wrapped by the error of a worker that takes no more orders.
var ErrGone = errors.New("its worker is gone")

// A Watcher is called with the workers' total progress, and with the nodes that have not answered yet.
type Watcher func(done Progress, waiting []string)

// A Crew has a worker on each node. One goroutine at a time may give it orders.
type Crew struct {
	log     func(line string)
	agents  *agent.Group
	changed chan struct{}
	looked  time.Time // when await last looked at the deadlines

	mu      sync.Mutex // guards the fields of the workers
	workers []*worker
	byName  map[string]*worker
}

type worker struct {
	node     string
	deadline time.Time // for its next message
	pieces   []byte    // the pieces of an incomplete message
	progress Progress
	answer   *message // the answer to the current order
	farewell *message
	gone     error
}

// Start starts the workers. log gets all output that is not a message, and is called from several goroutines.
func Start(launchers []agent.Launcher, log func(line string)) *Crew {
	c := &Crew{log: log, looked: time.Now(), changed: make(chan struct{}, 1), byName: map[string]*worker{}}
	for _, l := range launchers {
		for _, node := range l.Nodes {
			c.byName[node] = &worker{node: node, deadline: time.Now().Add(startLimit)}
			c.workers = append(c.workers, c.byName[node])
		}
	}
	// A launcher that cannot start is passed to handleExit, so the first Ask reports it.
	c.agents, _ = agent.Start(context.Background(), launchers, agent.Handlers{Stdout: c.handleLine, Stderr: c.handleLine, Exit: c.handleExit})
	return c
}

// handleExit marks the workers of a launcher that has exited as gone.
func (c *Crew) handleExit(nodes []string, err error, _ string) {
	if err == nil {
		err = errors.New("it has ended")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, node := range nodes {
		c.lose(c.byName[node], err)
	}
}

// taskEnd matches the line by which srun reports the end of one task.
var taskEnd = regexp.MustCompile(`^srun: error: (\S+): task \d+: (.+)`)

// handleLine handles a line of output: a piece of a message, a report of srun, or text for the log.
func (c *Crew) handleLine(nodes []string, line string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	node, piece, last, _ := parseLine(line)
	if w := c.byName[node]; w != nil {
		c.handlePiece(w, piece, last)
	} else if m := taskEnd.FindStringSubmatch(line); m != nil && c.byName[m[1]] != nil {
		c.lose(c.byName[m[1]], errors.New(m[2]))
	} else if len(nodes) == 1 {
		c.log(nodes[0] + ": " + strings.TrimSpace(line))
	} else {
		c.log(line)
	}
}

func (c *Crew) handlePiece(w *worker, piece string, last bool) {
	w.deadline, w.pieces = time.Now().Add(silenceLimit), append(w.pieces, piece...)
	if !last {
		return
	}
	m := new(message)
	err := json.Unmarshal(w.pieces, m)
	w.pieces = nil
	switch {
	case err != nil:
		c.lose(w, fmt.Errorf("its output is garbled: %w", err))
	case m.Kind == beat:
		w.progress = m.Progress
	case m.Kind == answer:
		w.answer = m
		pause.Signal(c.changed)
	default:
		w.farewell = m
		c.lose(w, errors.New("a signal has ended it"))
	}
}

func (c *Crew) lose(w *worker, why error) {
	if w.gone == nil {
		w.gone = fmt.Errorf("%s: %w: %w", w.node, ErrGone, why)
	}
	pause.Signal(c.changed)
}

// Ask sends an order to all workers, and returns their answers in the order of the nodes. It fails at once if a worker
// is gone.
func Ask[T any](ctx context.Context, c *Crew, order any, watch Watcher) ([]T, error) {
	c.mu.Lock()
	for _, w := range c.workers {
		w.answer, w.progress = nil, Progress{}
	}
	c.mu.Unlock()
	if err := c.agents.Send(order); err != nil {
		return nil, err
	}
	err := c.await(ctx, watch, func(w *worker) (bool, error) { return w.answer != nil, w.gone })
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	out := make([]T, len(c.workers))
	var errs []error
	for i, w := range c.workers {
		if err := w.answer.decode(w.node, &out[i]); err != nil {
			errs = append(errs, err)
		}
	}
	return out, first(errs)
}

func (m *message) decode(node string, into any) error {
	if m.Error != "" {
		return cli.WithCode(fmt.Errorf("%s: %s", node, m.Error), m.Code)
	}
	if m.Answer == nil {
		return nil
	}
	return json.Unmarshal(m.Answer, into)
}

// first returns the first error, annotated with the number of errors. A thousand nodes tend to fail in the same way.
func first(errs []error) error {
	switch len(errs) {
	case 0:
		return nil
	case 1:
		return errs[0]
	}
	return fmt.Errorf("%w (%d nodes have failed)", errs[0], len(errs))
}

// await waits until done reports true for all workers, or an error for any. It gives up on workers that are silent for
// too long.
func (c *Crew) await(ctx context.Context, watch Watcher, done func(*worker) (bool, error)) error {
	for shown := time.Now(); ; {
		var sum Progress
		var waiting []string
		var errs []error
		now := time.Now()
		// If this process was suspended, for example by Ctrl-Z, the workers' heartbeats are still in the pipes.
		stopped := now.Sub(c.looked) > silenceLimit/2
		c.looked = now
		c.mu.Lock()
		for _, w := range c.workers {
			if stopped {
				w.deadline = now.Add(silenceLimit)
			}
			if w.gone == nil && now.After(w.deadline) {
				c.lose(w, errors.New("it does not answer: is the node up?"))
			}
			if ok, err := done(w); err != nil {
				errs = append(errs, err)
			} else if !ok {
				waiting = append(waiting, w.node)
			}
			sum = Progress{sum.Ops + w.progress.Ops, sum.Bytes + w.progress.Bytes}
		}
		c.mu.Unlock()
		if len(errs) > 0 || len(waiting) == 0 {
			return first(errs)
		}
		if now.Sub(shown) >= beatEvery {
			watch(sum, waiting)
			shown = now
		}
		if pause.Until(ctx, beatEvery, c.changed); ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// End tells all workers to clean up and exit. It reports whether at least one has cleaned up, and returns their
// errors.
func (c *Crew) End(watch Watcher) (cleaned bool, err error) {
	c.agents.CloseInput()
	c.mu.Lock()
	// A worker that has not started yet has nothing to clean up, so wait only briefly for it.
	for _, w := range c.workers {
		if limit := time.Now().Add(silenceLimit); w.deadline.After(limit) {
			w.deadline = time.Now().Add(endLimit)
		}
	}
	c.mu.Unlock()
	_ = c.await(context.Background(), watch, func(w *worker) (bool, error) { return w.gone != nil, nil })
	c.agents.Stop(endLimit)
	c.mu.Lock()
	defer c.mu.Unlock()
	var errs []error
	for _, w := range c.workers {
		if w.farewell == nil {
			continue
		}
		if err := w.farewell.decode(w.node, nil); err != nil {
			errs = append(errs, err)
		} else {
			cleaned = true
		}
	}
	return cleaned, first(errs)
}
