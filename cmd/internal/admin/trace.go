package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/internal/observe/trace"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// A TraceQuery says which operations `rfs trace` shows: the one with an ID, or else the slowest that match.
type TraceQuery struct {
	ID        TraceID
	Most      int
	Since     time.Duration
	Job, Host string
}

// A TraceID identifies an operation. It prints as 16 hex digits, as in the logs.
type TraceID uint64

func (id TraceID) String() string { return fmt.Sprintf("%016x", uint64(id)) }

// MarshalText implements encoding.TextMarshaler.
func (id TraceID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// Traces is the answer of `rfs trace`.
type Traces struct {
	Operations []TracedOp `json:"operations"` // the slowest first
	// Requests holds the daemons' records for a trace id, if no replica knows an operation with that id.
	Requests []TracedStep   `json:"requests,omitempty"`
	Silent   []SilentDaemon `json:"not_answered"`
}

// A TracedOp is an operation of a mount.
type TracedOp struct {
	ID      TraceID       `json:"id"`
	Began   time.Time     `json:"began"` // by the clock of the host that asks
	Host    string        `json:"host"`
	Client  string        `json:"client"` // as in `rfs client ls`
	Job     string        `json:"job"`
	UID     uint32        `json:"uid"`
	PID     uint32        `json:"pid"`
	Op      string        `json:"op"`
	Inode   rfs.InodeID   `json:"inode"`
	Bytes   int           `json:"bytes"`
	Error   string        `json:"error,omitempty"`
	Took    time.Duration `json:"took_ns"`
	Split   Split         `json:"split_ns"`
	Largest string        `json:"largest"` // the part with the most time
	By      string        `json:"by"`      // the target, replica or recalled client that contributed most to Largest
	Steps   []TracedStep  `json:"steps"`
}

// A TracedStep is an interval in which an operation waited.
type TracedStep struct {
	Began  time.Time     `json:"began"`
	Took   time.Duration `json:"took_ns"`
	Call   string        `json:"call,omitempty"` // empty: a wait on the client
	At     string        `json:"at,omitempty"`   // the target, node or replica
	Holder string        `json:"recalled,omitempty"`
	Failed bool          `json:"unanswered,omitempty"`
	Split  Split         `json:"split_ns"`
}

// by returns the name of the daemon or client that caused the step's time in part p.
func (s *TracedStep) by(p trace.Part) string {
	if p == trace.Recall && s.Holder != "" {
		return "client " + s.Holder
	}
	return s.At
}

// A Split divides a duration into parts, such as network and disk time.
type Split struct{ trace.Split }

// MarshalJSON writes the parts by their names.
func (s Split) MarshalJSON() ([]byte, error) {
	named := map[string]time.Duration{}
	for p, d := range s.Split {
		named[trace.Part(p).String()] = d
	}
	return json.Marshal(named)
}

// A SilentDaemon is one that gave no answer.
type SilentDaemon struct {
	Name string `json:"name"`
	Why  string `json:"why"`
}

const (
	// traceTimeout is the timeout for a daemon's answer. traceAtOnce is the number of daemons queried in parallel.
	traceTimeout, traceAtOnce = 3 * time.Second, 256
	// MaxTraces is the highest TraceQuery.Most.
	MaxTraces = 500
)

// A collector joins the replicas' records of slow operations with the daemons' records of those operations' calls.
type collector struct {
	cl       *node.Cluster
	m        *placement.Map
	label    func(rfs.TargetID) string
	daemons  map[string]*daemon // by address
	replicas []*daemon
}

// A daemon is one rfsd, with its answers.
type daemon struct {
	addr          transport.Addr
	node, replica string // its names; one may be empty
	ops           []reportedOp
	wanted        []trace.Name
	answer        *trace.Answer
	answered      time.Time
	err           error
}

func (d *daemon) name() string { return cmp.Or(d.node, d.replica) }

// A reportedOp is a slow operation that a mount has reported to a replica.
type reportedOp struct {
	*metapb.SlowOp
	op    trace.Op
	began time.Time
	to    *daemon // the replica
}

// AskTraces fetches slow operations from the replicas, and then asks the daemons about each operation's calls.
func AskTraces(ctx context.Context, cl *node.Cluster, q TraceQuery) (Traces, error) {
	// Check the key here, because ask would mistake a daemon's refusal for a sign of an older release.
	if id := cl.Identity; len(id.WithRole(rfs.KeyScheduler).Keys) == len(id.Keys) {
		return Traces{}, attr.PermitOp(rfs.KeyScheduler, wire.OpTrace)
	}
	c, err := newCollector(ctx, cl)
	if err != nil {
		return Traces{}, err
	}
	ops := c.operations(ctx, q)
	if !slices.ContainsFunc(c.replicas, func(d *daemon) bool { return d.err == nil }) {
		return Traces{}, fmt.Errorf("no metadata replica lists slow operations: %s: %w", c.replicas[0].replica, c.replicas[0].err)
	}
	for _, x := range ops {
		c.want(&x)
	}
	all := slices.SortedFunc(maps.Values(c.daemons), func(a, b *daemon) int { return cmp.Compare(a.name(), b.name()) })
	search := q.ID != 0 && len(ops) == 0
	_ = parallel.Each(all, traceAtOnce, func(d *daemon) error {
		if search {
			d.wanted = []trace.Name{{ID: uint64(q.ID)}}
		}
		c.askRequests(ctx, d)
		return nil
	})
	out := Traces{Operations: []TracedOp{}, Silent: []SilentDaemon{}}
	for _, x := range ops {
		out.Operations = append(out.Operations, c.explain(&x))
	}
	if search {
		out.Requests = requestsOf(all, q.Most)
	}
	for _, d := range all {
		if d.err != nil {
			out.Silent = append(out.Silent, SilentDaemon{d.name(), d.err.Error()})
		}
	}
	return out, nil
}

func newCollector(ctx context.Context, cl *node.Cluster) (*collector, error) {
	m, err := cl.Meta.RefreshMap(ctx)
	if err != nil {
		return nil, err
	}
	members, err := cl.Meta.Members(ctx)
	if err != nil {
		return nil, err
	}
	if len(members) == 0 {
		return nil, fmt.Errorf("the metadata leader names no replica: %w", rfs.ErrUnavailable)
	}
	c := &collector{cl: cl, m: m, label: targetLabels(m), daemons: map[string]*daemon{}}
	for _, n := range m.Nodes {
		c.daemons[n.Addr.Address] = &daemon{addr: n.Addr, node: n.Name}
	}
	for _, r := range members {
		d := cmp.Or(c.daemons[r.Addr.Address], &daemon{addr: r.Addr})
		d.replica = "replica " + strconv.FormatUint(r.ID, 10)
		c.daemons[r.Addr.Address], c.replicas = d, append(c.replicas, d)
	}
	return c, nil
}

var errEarlierRelease = fmt.Errorf("its rfsd is of an earlier release, which keeps no traces: %w", rfs.ErrUnsupported)

// ask sends a daemon one request.
func (c *collector) ask(ctx context.Context, d *daemon, op wire.Op, req proto.Message) (*metapb.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, traceTimeout)
	defer cancel()
	rep, st := new(metapb.Response), wire.StatusOK
	conn, err := c.cl.Transport.Dial(ctx, d.addr)
	if err == nil {
		defer conn.Close()
		st, err = metapb.Exchange(ctx, conn, c.cl.Arena, op, req, rep, 64<<10)
	}
	switch {
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return nil, fmt.Errorf("no answer from %v in time: %w", d.addr, rfs.ErrUnavailable)
	case err != nil:
		return nil, err
	case st == wire.StatusUnknownOp, st == wire.StatusNotLeader, st == wire.StatusPermission: // only older releases answer like this
		return nil, errEarlierRelease
	}
	return rep, metapb.Error(op, st, rep)
}

// operations merges the slowest operations from all replicas. Each replica knows only those that were reported while
// it was the leader.
func (c *collector) operations(ctx context.Context, q TraceQuery) (all []reportedOp) {
	list := &metapb.ListSlowOps{Most: uint32(q.Most), Within: int64(q.Since), Id: uint64(q.ID), Job: q.Job, Host: q.Host}
	_ = parallel.Each(c.replicas, traceAtOnce, func(d *daemon) error {
		rep, err := c.ask(ctx, d, wire.OpAdmin, &metapb.AdminRequest{Kind: &metapb.AdminRequest_ListSlowOps{ListSlowOps: list}})
		now := time.Now()
		for _, s := range rep.GetSlowOps() {
			if x := (reportedOp{SlowOp: s, began: now.Add(-time.Duration(s.GetAge())), to: d}); json.Unmarshal(s.GetOp(), &x.op) == nil {
				d.ops = append(d.ops, x)
			}
		}
		d.err = err
		return nil
	})
	for _, d := range c.replicas {
		all = append(all, d.ops...)
	}
	slices.SortFunc(all, func(a, b reportedOp) int {
		return cmp.Or(cmp.Compare(b.GetTook(), a.GetTook()), cmp.Compare(a.GetId(), b.GetId()))
	})
	all = slices.CompactFunc(all, func(a, b reportedOp) bool { return a.GetId() == b.GetId() }) // a mount repeats a report whose answer was lost
	return all[:min(len(all), q.Most)]
}

// callees returns the daemons that may have received a step's call, most likely first. There can be several, because a
// mount may reach a replica at an address that the cluster does not list.
func (c *collector) callees(x *reportedOp, s *trace.Step) []*daemon {
	addr := s.Addr
	if n := c.m.NodeOf(s.Call.Target); n != nil {
		addr = n.Addr.Address
	}
	if d := c.daemons[addr]; d != nil {
		return []*daemon{d}
	}
	if wire.Op(s.Call.Op) >= wire.OpMeta {
		return append([]*daemon{x.to}, c.replicas...)
	}
	return nil
}

// want records which daemons to ask about each call of an operation.
func (c *collector) want(x *reportedOp) {
	for _, s := range x.op.Steps {
		for _, d := range c.callees(x, &s) {
			if s.Call.ID != 0 {
				d.wanted = append(d.wanted, s.Call.Name)
			}
		}
	}
}

func (c *collector) askRequests(ctx context.Context, d *daemon) {
	if len(d.wanted) == 0 || d.err != nil {
		return
	}
	names, _ := json.Marshal(d.wanted) // these types cannot fail to encode
	rep, err := c.ask(ctx, d, wire.OpTrace, &metapb.FindRequests{Names: names})
	if err == nil {
		err = json.Unmarshal(rep.GetValue(), &d.answer)
	}
	d.answered, d.err = time.Now(), err
}

// explain splits the duration of an operation into parts. Time outside of any step is attributed to the client.
func (c *collector) explain(x *reportedOp) TracedOp {
	out := TracedOp{
		ID: TraceID(x.GetId()), Began: x.began, Host: host.Of(x.GetClient()), Client: x.GetClient(), Job: x.GetJob(),
		UID: x.op.UID, PID: x.op.PID, Op: x.op.Name, Inode: x.op.Inode, Bytes: x.op.Bytes, Error: x.op.Error, Took: time.Duration(x.GetTook()), Steps: []TracedStep{},
	}
	for _, s := range x.op.Steps {
		step := c.explainStep(x, &s)
		out.Steps = append(out.Steps, step)
		out.Split.Add(step.Split.Split)
	}
	out.Split.Split[trace.InClient] += max(out.Took-out.Split.Sum(), 0)
	largest, shares := out.Split.Largest(), map[string]time.Duration{}
	for _, s := range out.Steps {
		by := s.by(largest)
		if shares[by] += s.Split.Split[largest]; shares[by] > shares[out.By] {
			out.By = by
		}
	}
	out.Largest = largest.String()
	return out
}

func (c *collector) explainStep(x *reportedOp, s *trace.Step) TracedStep {
	out := TracedStep{Began: x.began.Add(s.From), Took: s.To - s.From, At: s.Addr, Failed: s.Call.Failed}
	d, op := &daemon{}, wire.Op(s.Call.Op)
	if all := c.callees(x, s); len(all) > 0 {
		d = all[max(slices.IndexFunc(all, func(d *daemon) bool { return d.answer.Request(s.Call.Name) != nil }), 0)]
		out.At = d.nameFor(op)
	}
	if !s.Call.Target.IsZero() {
		out.At = c.label(s.Call.Target)
	}
	if s.Call.ID == 0 {
		out.Split.Split[min(s.Part, trace.Unknown)] = out.Took
		return out
	}
	split, holder := d.answer.Explain(s.Call, d.answered.Sub(x.began.Add(s.To)))
	out.Call, out.Split, out.Holder = op.String(), Split{split.Scaled(out.Took)}, holder
	return out
}

// nameFor returns the name of the daemon in the role that serves an operation.
func (d *daemon) nameFor(op wire.Op) string {
	if op >= wire.OpMeta {
		return cmp.Or(d.replica, d.node)
	}
	return d.name()
}

// requestsOf returns the slowest requests that the daemons have found.
func requestsOf(all []*daemon, most int) (out []TracedStep) {
	for _, d := range all {
		if d.answer == nil {
			continue
		}
		for _, r := range d.answer.Requests {
			took, op := r.Split.Sum(), wire.Op(r.Op)
			out = append(out, TracedStep{Began: d.answered.Add(r.Ended - took), Took: took, Call: op.String(), At: d.nameFor(op), Holder: r.Holder, Split: Split{r.Split}})
		}
	}
	slices.SortStableFunc(out, func(a, b TracedStep) int { return cmp.Compare(b.Took, a.Took) })
	return out[:min(len(out), most)]
}

// ParseTraceID parses a trace id in the format of the logs.
func ParseTraceID(s string) (TraceID, error) {
	id, err := strconv.ParseUint(s, 16, 64)
	if err != nil || id == 0 {
		return 0, cli.Usage("trace %q: want an id of up to 16 hexadecimal digits, as `rfs trace` and the logs (trace=) show them", s)
	}
	return TraceID(id), nil
}
