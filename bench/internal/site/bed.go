package site

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/pause"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// The daemons of a cluster are its replicas, and then one server.
const (
	replicas = 3
	server   = replicas
)

// patience is how long an operation may go on after the end of its load, and how long a cluster may lack a leader.
const patience = 2 * time.Minute

// A bed is the test bed of one column: a cluster with its crowd of clients.
type bed struct {
	*run
	work    *harness.Workdir
	cluster *harness.Cluster
	admin   *node.Cluster // has no session
	crowd   crowd
	empty   outcome     // of a pause before the crowd connected
	quiet   *quietUsers // nil until the first storm
}

func (b *bed) clients() int { return b.Column.Clients }
func (b *bed) busy() int    { return min(b.clients(), b.Busy) }

func (b *bed) start(ctx context.Context) (err error) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	if need := uint64(b.clients()*b.Links + 500); need > limit.Max {
		return fmt.Errorf("a daemon needs %d descriptors, and may have %d: raise `ulimit -Hn`", need, limit.Max)
	}
	if b.cluster, err = b.startCluster(ctx, "site"); err != nil {
		return err
	}
	if b.admin, err = b.cluster.Connect(); err != nil {
		return err
	}
	b.work.OnClose(b.admin.Close)
	s, err := makeSpace(ctx, b.cluster, stormJob, b.busy())
	if err != nil {
		return err
	}
	if b.wants("idle") {
		if b.empty, err = b.rest(ctx, b.Time/2); err != nil {
			return err
		}
	}
	p := plan{Config: b.cluster.ConfigFile, Clients: b.clients(), Links: b.Links, Space: s}
	b.crowd, err = startCrowd(ctx, b.work, p)
	return err
}

func (b *bed) startCluster(ctx context.Context, name string) (*harness.Cluster, error) {
	program, err := b.daemon()
	if err != nil {
		return nil, err
	}
	c, err := harness.StartCluster(ctx, b.work.Path(name), harness.ClusterOptions{Daemons: &harness.Daemons{
		Program: program, Replicas: replicas, Targets: []int{server: 6}, Capacity: 4 * gib, Slots: 64, TCPOnly: true,
	}})
	if err != nil {
		return nil, err
	}
	b.work.OnClose(c.Close)
	return c, c.RemoveSockets()
}

// A sample is the state of the daemons at one time.
type sample struct {
	at     time.Time
	leader int                // index of its daemon
	status attr.ReplicaStatus // of the leader
	cpu    [replicas + 1]time.Duration
	held   [replicas + 1]harness.Footprint
}

func (b *bed) sample(ctx context.Context) (s sample, err error) {
	if s.status, err = b.leader(ctx); err != nil {
		return s, err
	}
	s.at, s.leader = time.Now(), slices.Index(b.cluster.Config.Meta, s.status.Addr.Address)
	for i, pid := range b.cluster.Pids() {
		used, err1 := harness.UsageOf([]int{pid})
		held, err2 := harness.FootprintOf(pid)
		if err := errors.Join(err1, err2); err != nil {
			return s, fmt.Errorf("daemon %d: %w", i, err)
		}
		s.cpu[i], s.held[i] = used.CPU, held
	}
	return s, nil
}

// leader waits until a replica answers as the leader.
func (b *bed) leader(ctx context.Context) (attr.ReplicaStatus, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("no leader has answered for %v", patience))
	defer cancel()
	for {
		for _, s := range b.admin.Meta.ClusterStatus(ctx) {
			if s.Role == "leader" && slices.Contains(b.cluster.Config.Meta, s.Addr.Address) {
				return s, nil
			}
		}
		if !pause.For(ctx, tick) {
			return attr.ReplicaStatus{}, context.Cause(ctx)
		}
	}
}

// An outcome is what the crowd did for an order, and what that cost the daemons.
type outcome struct {
	tally
	before, after sample
}

// load has the crowd carry out an order. Operations that fail, and elections, are results too: they become notes.
func (b *bed) load(ctx context.Context, o order) (outcome, error) {
	return b.loadBeside(ctx, o, func(time.Time) error { return nil })
}

// loadBeside is load, and calls meanwhile with the time at which the load began.
func (b *bed) loadBeside(ctx context.Context, o order, meanwhile func(time.Time) error) (out outcome, err error) {
	if out.before, err = b.sample(ctx); err != nil {
		return out, err
	}
	o.Begin = time.Now()
	if err := b.crowd.send(o); err != nil {
		return out, err
	}
	if err := meanwhile(o.Begin); err != nil {
		return out, err
	}
	if out.tally, err = b.crowd.await(ctx); err != nil {
		return out, err
	}
	if out.after, err = b.sample(ctx); err != nil {
		return out, err
	}
	if out.Failed > 0 {
		b.note("%d callers failed, one of them with: %s", out.Failed, out.Error)
	}
	if out.elections() > 0 {
		b.note("the replicas held %v elections.", out.elections())
	}
	return out, nil
}

func (o *outcome) seconds() float64   { return o.after.at.Sub(o.before.at).Seconds() }
func (o *outcome) rate() float64      { return float64(o.Done) / o.seconds() }
func (o *outcome) entries() float64   { return float64(o.after.status.Commit - o.before.status.Commit) }
func (o *outcome) elections() float64 { return float64(o.after.status.Term - o.before.status.Term) }

func (o *outcome) cpu(daemon int) time.Duration { return o.after.cpu[daemon] - o.before.cpu[daemon] }
func (o *outcome) leaderCPU() time.Duration     { return o.cpu(o.after.leader) }
func (o *outcome) followerCPU() time.Duration {
	return (o.replicasCPU() - o.leaderCPU()) / (replicas - 1)
}

func (o *outcome) replicasCPU() (sum time.Duration) {
	for i := range replicas {
		sum += o.cpu(i)
	}
	return sum
}
