// Package broadcast is the command `rfs job broadcast`. It starts an agent on each node as the user, gives each node
// the addresses of the others, and reports the outcome for each. The mounts move the bytes (package swarm). The
// command and the agents exchange lines of JSON through package agent:
//
//	command                                      agent                  mount
//	job and path ----------------------------->  OpenBroadcast ------>  listens
//	             <------------------- address
//	all addresses, and who leads ------------->  StartBroadcast ----->  pulls, seeds and serves
//	                        the leader's survey  AddToBroadcast ----->  lists the targets of symbolic links, too
//	swarm.Judge  <------ status, each second --  BroadcastStatus
//	files that nodes could not read ---------->
//	             <-- names of all that is left out
//	end of the stream ------------------------>  EndBroadcast ------->  closes its port
//
// If the leader dies, the other nodes run another round. They keep the data that they have already cached.
package broadcast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/internal/agent"
	"rfs/internal/mountapi/swarm"
)

const (
	// beat is the interval between an agent's heartbeats.
	beat = time.Second
	// At startup the command waits up to startTime for the next node to report, but only lateTime once half of the
	// nodes are ready.
	lateTime, startTime = 5 * time.Second, time.Minute
	// endTime is the timeout for the agents to exit.
	endTime = 2 * time.Second
)

// An Order says what is broadcast to which nodes.
type Order struct {
	Job, Path string
	Nodes     []string
	Launch    string   // see agent.Launch.Command
	Agent     []string // the command that runs Agent.Serve
	// Progress is called periodically with the plan, and the average number of bytes cached per node.
	Progress func(plan *swarm.Summary, cached int64)
}

// Run broadcasts. It returns an error if nothing could be sent. Report.Err describes a partial failure.
func (o Order) Run(ctx context.Context) (*Report, error) {
	report, began := &Report{Nodes: len(o.Nodes), Named: []Named{}, Skipped: []Skipped{}}, time.Now()
	for {
		r := &round{Order: o, spent: report.FromTargets, notes: make(chan note, len(o.Nodes)), over: make(chan struct{})}
		verdicts, again, err := r.run(ctx)
		if err != nil {
			return nil, err
		}
		if o.Nodes = report.add(o.Nodes, verdicts, r.judge.Plan(), again); !again {
			report.Skipped = append(report.Skipped, r.skipped...)
			report.Seconds = r.ended.Sub(began).Seconds()
			return report, nil
		}
	}
}

// A round is one attempt at the broadcast, with newly started agents.
type round struct {
	Order
	spent   int64
	index   map[string]int // position in Nodes, by node name
	agents  *agent.Group
	notes   chan note
	over    chan struct{} // closed when nobody reads the notes any more
	judge   *swarm.Judge
	leader  int
	ended   time.Time
	skipped []Skipped
}

func (r *round) run(ctx context.Context) (_ []swarm.Verdict, again bool, _ error) {
	defer r.end()
	if err := r.launch(context.WithoutCancel(ctx)); err != nil {
		return nil, false, err
	}
	r.tell(order{Job: r.Job, Path: r.Path})
	ready, err := r.awaitAddresses(ctx)
	if err == nil {
		err = r.start(ready)
	}
	if err != nil {
		return nil, false, err
	}
	if again, err = r.follow(ctx); err != nil {
		return nil, false, err
	}
	verdicts := r.judge.Verdicts(r.ended)
	if leader := verdicts[r.leader]; leader.Plan == nil && !again {
		return nil, false, fmt.Errorf("node %s: %s", r.Nodes[r.leader], cmp.Or(leader.Err, "it does not answer"))
	}
	if ready[r.leader].Surveys && !again {
		err = r.askSkipped(ctx, verdicts)
	}
	return verdicts, again, err
}

// askSkipped asks the leading node for the paths that were left out.
func (r *round) askSkipped(ctx context.Context, verdicts []swarm.Verdict) error {
	o := order{Missed: map[rfs.InodeID]string{}}
	for _, v := range verdicts {
		maps.Copy(o.Missed, v.Missed)
	}
	r.tell(o)
	silent := time.NewTimer(lateTime)
	defer silent.Stop()
	for gone := verdicts[r.leader].Gone; !gone; {
		select {
		case n := <-r.notes:
			if n.Node != r.Nodes[r.leader] {
				continue
			}
			if silent.Reset(lateTime); n.Skipped != nil {
				r.skipped = append(r.skipped, *n.Skipped)
			}
			if gone = n.Err != ""; n.Told {
				slices.SortFunc(r.skipped, func(a, b Skipped) int { return cmp.Compare(a.Path, b.Path) })
				return nil
			}
		case <-silent.C:
			gone = true
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	r.skipped = append(r.skipped, Skipped{r.Path, "perhaps parts of it: the leading node has ended before it could name them", true})
	return nil
}

// launch starts the agents. The exit of a launcher becomes a note with an error for each of its nodes.
func (r *round) launch(ctx context.Context) (err error) {
	r.index = map[string]int{}
	for i, name := range r.Nodes {
		r.index[name] = i
	}
	l := agent.Launch{Nodes: r.Nodes, Command: r.Launch, Job: r.Job, Argv: r.Agent}
	r.agents, err = agent.Start(ctx, l.Launchers(), agent.Handlers{
		Stdout: agent.JSONLines(r.post),
		Exit: func(nodes []string, _ error, lastLine string) {
			for _, name := range nodes {
				r.post(note{Node: name, Err: cmp.Or(lastLine, "its process has ended")})
			}
		},
	})
	return err
}

func (r *round) post(n note) {
	if _, known := r.index[n.Node]; known {
		select {
		case r.notes <- n:
		case <-r.over:
		}
	}
}

// tell sends an order to all agents.
func (r *round) tell(o order) {
	_ = r.agents.Send(o) // strings and numbers can always be encoded
}

// awaitAddresses returns the address or the error of each node. A node that is late has an empty note.
func (r *round) awaitAddresses(ctx context.Context) ([]note, error) {
	first, late := make([]note, len(r.Nodes)), time.NewTimer(startTime)
	defer late.Stop()
	for heard, ready := 0, 0; heard < len(first); {
		select {
		case n := <-r.notes:
			had := &first[r.index[n.Node]]
			if had.Node == "" {
				heard++
			}
			if had.Err == "" {
				*had = n
			}
			if n.Addr != "" {
				ready++
			}
			if 2*ready >= len(first) {
				late.Reset(lateTime)
			} else {
				late.Reset(startTime)
			}
		case <-late.C:
			return first, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return first, nil
}

// start sends the addresses of the ready nodes to all agents. The first ready node becomes the leader.
func (r *round) start(first []note) error {
	o := order{Spent: r.spent}
	for i, n := range first {
		if n.Addr != "" {
			o.Peers, o.Names = append(o.Peers, swarm.Peer{Node: i, Addr: n.Addr}), append(o.Names, n.Node)
		}
	}
	why := func(i int) string { return cmp.Or(first[i].Err, "its process has not started in time") }
	if len(o.Peers) == 0 {
		return fmt.Errorf("no node can take part: %s: %s", r.Nodes[0], why(0))
	}
	r.leader = o.Peers[0].Node
	r.judge = swarm.NewJudge(time.Now(), len(r.Nodes), r.leader)
	for i, n := range first {
		if n.Addr == "" {
			r.judge.Lose(i, why(i))
		}
	}
	r.tell(o)
	return nil
}

// follow passes the notes on to the judge, until the round is over.
func (r *round) follow(ctx context.Context) (again bool, _ error) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	cached := make([]int64, len(r.Nodes))
	for {
		select {
		case n := <-r.notes:
			if i := r.index[n.Node]; n.Status != nil {
				r.judge.Hear(time.Now(), i, *n.Status)
				cached[i] = n.Status.Cached
			} else if n.Err != "" {
				r.judge.Lose(i, n.Err)
			}
		case <-tick.C:
			if plan := r.judge.Plan(); plan != nil && r.Progress != nil {
				r.Progress(plan, mean(cached))
			}
			r.ended = time.Now()
			if over, again := r.judge.Over(r.ended); over {
				return again, nil
			}
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

func mean(all []int64) (sum int64) {
	for _, n := range all {
		sum += n
	}
	return sum / int64(len(all))
}

// end stops the agents, and discards their remaining notes.
func (r *round) end() {
	close(r.over)
	r.agents.Stop(endTime)
}

// NodesOf returns the list of a Slurm job's nodes, as Slurm writes it.
func NodesOf(ctx context.Context, job string) (string, error) {
	out, err := exec.CommandContext(ctx, "squeue", "--noheader", "--states=running", "--format=%N", "--jobs="+job).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = errors.New(strings.TrimSpace(string(exit.Stderr)))
	}
	if list := strings.TrimSpace(string(out)); err != nil || list != "" {
		return list, err
	}
	return "", errors.New("it does not run")
}
