package site

import (
	"context"
	"errors"
	"time"
)

// The callers of an overload are bounded by the ranks of a large node, and by the memory of the workers.
const (
	callersPerClient = 128
	maxCallers       = 100_000
)

// overload finds the best rate of commands, and then offers ten times as many. Each caller wants one command a second,
// or more if there cannot be enough callers. Like a process on a mount, it waits for one answer before it goes on.
func (b *bed) overload(ctx context.Context) error {
	most := min(callersPerClient*b.clients(), maxCallers)
	o := order{Load: loadChmod, Clients: b.clients(), Time: b.Time}
	var best float64
	for _, callers := range []int{256, 2048} {
		o.Callers = min(callers, most)
		out, err := b.load(ctx, o)
		if err != nil {
			return err
		}
		best = max(best, out.rate())
	}
	if best == 0 {
		return errors.New("no command succeeds even before the overload")
	}
	offered := 10 * best
	o.Callers, o.Time, o.Abandon = min(int(offered)+1, most), b.Overload, true
	o.Pace = time.Duration(float64(o.Callers) / offered * float64(time.Second))
	out, err := b.load(ctx, o)
	if err != nil {
		return err
	}
	b.Add("best rate, commands a second", best)
	b.Add("callers that offer ten times as many", float64(o.Callers))
	b.Add("their rate, % of the best", 100*out.rateIn(0, o.Time)/best)
	b.Add("leader: CPU time for a command, us", micros(out.leaderCPU())/float64(max(out.Done, 1)))
	b.Add("elections", out.elections())
	b.Add("sessions that were ended", float64(out.before.status.Sessions)-float64(out.after.status.Sessions))
	b.Add("clients with a late heartbeat", float64(out.Lapsed))
	b.Add("leader: peak memory, MiB", float64(out.after.held[out.before.leader].Peak)/mib)
	return nil
}
