package broadcast

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/agent"
	"rfs/internal/cli"
	"rfs/internal/mountapi/control"
	"rfs/internal/mountapi/swarm"
)

// An order goes to all agents. A round has up to three orders, and each sets only its own fields.
type order struct {
	// The first order says what to broadcast.
	Job, Path string

	// The second lists the nodes that take part.
	Peers  []swarm.Peer
	Names  []string // node names of the Peers
	Leader int      // an index into Peers
	Spent  int64

	// The third asks the leader for the paths that were left out.
	Missed map[rfs.InodeID]string // as in swarm.Status
}

// A note is a message from an agent to the command.
type note struct {
	Node   string
	Addr   string        `json:",omitempty"` // where its mount listens
	Status *swarm.Status `json:",omitempty"`
	Err    string        `json:",omitempty"` // why the agent has ended

	Surveys bool     `json:",omitempty"` // sent with Addr by an agent that understands the third order
	Skipped *Skipped `json:",omitempty"`
	Told    bool     `json:",omitempty"` // the last Skipped was sent
}

// An Agent relays between the command and the mount of one node.
type Agent struct {
	Node string
	// Resolve returns the local path of a path that may lie in the space of a job.
	Resolve func(job, path string) (string, error)
}

// Serve executes the command's orders until the input or ctx ends. It reports errors to the command in a note.
func (a Agent) Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	orders := make(chan order, 3)
	go func() {
		defer cancel()
		agent.ReadOrders(ctx, in, orders)
	}()
	var mu sync.Mutex
	say := func(n note) error {
		mu.Lock()
		defer mu.Unlock()
		n.Node = a.Node
		return json.NewEncoder(out).Encode(n)
	}
	select {
	case o := <-orders:
		if err := a.serve(ctx, o, orders, say); err != nil && ctx.Err() == nil {
			return say(note{Err: err.Error()})
		}
	case <-ctx.Done():
	}
	return nil
}

func (a Agent) serve(ctx context.Context, first order, orders <-chan order, say func(note) error) error {
	path, err := a.Resolve(first.Job, strings.ReplaceAll(first.Path, "{node}", a.Node))
	if err != nil {
		return err
	}
	p, err := (&control.Client{Answered: func() {}}).Open(path, true)
	if err != nil {
		return fmt.Errorf("%s: %w", cli.Name(path), err)
	}
	defer p.Close()
	addr, err := p.OpenBroadcast(first.Job)
	if err != nil {
		return err
	}
	defer func() { _ = p.EndBroadcast(addr) }() // on failure, the mount ends the broadcast by itself
	if err := say(note{Addr: addr, Surveys: true}); err != nil {
		return err
	}
	leads, err := a.start(ctx, p, addr, orders)
	if err != nil {
		return err
	}
	if leads {
		var fail context.CancelCauseFunc
		ctx, fail = context.WithCancelCause(ctx)
		defer fail(nil)
		go func() { fail(lead(ctx, p, addr, orders, say)) }()
	}
	var last string
	for said := time.Now(); ctx.Err() == nil; {
		s, err := p.BroadcastStatus(addr)
		if err != nil {
			return fmt.Errorf("its mount has ended: %w", err)
		}
		if now := fmt.Sprint(s.Done, s.Err, s.Plan != nil, s.Complaints); now != last || time.Since(said) >= beat {
			if last, said = now, time.Now(); say(note{Status: &s}) != nil {
				break
			}
		}
	}
	return context.Cause(ctx)
}

// start waits for the other nodes' addresses, and then tells the mount to join the broadcast.
func (a Agent) start(ctx context.Context, p *control.Handle, addr string, orders <-chan order) (leads bool, _ error) {
	for {
		select {
		case o := <-orders:
			i := slices.Index(o.Names, a.Node)
			if i < 0 || len(o.Peers) != len(o.Names) || o.Leader < 0 || o.Leader >= len(o.Peers) {
				return false, errors.New("it was ready too late")
			}
			return i == o.Leader, p.StartBroadcast(addr, swarm.Role{Node: o.Peers[i].Node, Peers: swarm.Neighbours(o.Peers, i), Tracker: o.Peers[o.Leader].Addr, Spent: o.Spent})
		case <-ctx.Done():
			return false, ctx.Err()
		case <-time.After(beat):
			if _, err := p.BroadcastStatus(addr); err != nil {
				return false, err
			}
		}
	}
}
