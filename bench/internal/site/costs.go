package site

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// fewClients is the number of clients that make files in the row "changes", and that write in the row "quota".
const fewClients = 8

// idle measures clients that only keep their sessions and connections alive, less the costs of the empty cluster.
func (b *bed) idle(ctx context.Context) error {
	out, err := b.rest(ctx, b.Time)
	if err != nil {
		return err
	}
	n := float64(b.clients())
	report := func(name string, daemon int) {
		now, empty := out.after.held[daemon], b.empty.after.held[daemon]
		cpu := micros(out.cpu(daemon))/out.seconds() - micros(b.empty.cpu(daemon))/b.empty.seconds()
		b.Add(name+": CPU time for a client, us a second", cpu/n)
		b.Add(name+": memory for a client, KiB", float64(now.Memory-empty.Memory)/kib/n)
		b.Add(name+": descriptors for a client", float64(now.Descriptors-empty.Descriptors)/n)
	}
	report("leader", out.after.leader)
	report("server", server)
	return nil
}

// rest waits for the end of the set-up's background work, and then measures the daemons without a load.
func (b *bed) rest(ctx context.Context, d time.Duration) (outcome, error) {
	pause.For(ctx, d/2)
	return b.loadBeside(ctx, order{}, func(time.Time) error {
		pause.For(ctx, d)
		return context.Cause(ctx)
	})
}

func (b *bed) commands(ctx context.Context) error {
	return b.cost(ctx, "command", order{Load: loadChmod, Clients: b.clients(), Callers: 256, Time: b.Time})
}

func (b *bed) changes(ctx context.Context) error {
	return b.cost(ctx, "file", order{Load: loadCreateMany, Clients: min(b.busy(), fewClients), Time: b.Time})
}

// cost reports the rate of a load and its CPU time, which includes the heartbeats of all clients.
func (b *bed) cost(ctx context.Context, unit string, o order) error {
	out, err := b.load(ctx, o)
	if err != nil {
		return err
	}
	n := float64(out.Done)
	b.Add(unit+"s a second", out.rate())
	b.Add("leader: CPU time for a "+unit+", us", micros(out.leaderCPU())/n)
	b.Add("follower: CPU time for a "+unit+", us", micros(out.followerCPU())/n)
	b.Add("requests for a "+unit, float64(out.Requests)/n)
	return nil
}

func (b *bed) jobStart(ctx context.Context) error {
	out, err := b.load(ctx, order{Load: loadWalk, Clients: b.busy()})
	if err != nil {
		return err
	}
	b.Add("time, s", out.seconds())
	b.Add("requests for a directory and client", float64(out.Requests)/float64(out.Done))
	b.Add("log entries for a client", out.entries()/float64(b.busy()))
	b.Add("all replicas: CPU time for a client, ms", millis(out.replicasCPU())/float64(b.busy()))
	return nil
}

// quota reports a follower's CPU time, which is that of applying the commands without that of the heartbeats.
func (b *bed) quota(ctx context.Context) error {
	first, err := b.load(ctx, order{Load: loadReserve, Clients: b.clients()})
	if err != nil {
		return err
	}
	b.Add("time until all clients may write, s", first.seconds())
	b.Add("follower: CPU time for a client's first MiB, us", micros(first.followerCPU())/float64(first.Done))
	more, err := b.load(ctx, order{Load: loadGrow, Clients: min(b.clients(), fewClients)})
	if err != nil {
		return err
	}
	written := float64(more.Done) * mib / gib
	b.Add("commands for a further GiB", float64(more.Requests)/written)
	b.Add("follower: CPU time for a further GiB, us", micros(more.followerCPU())/written)
	return nil
}
