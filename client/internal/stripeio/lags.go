package stripeio

import (
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/observe/lag"
	"rfs/transport"
	"rfs/transport/wire"
)

// A target has a pace for each size class of READs, and these. Other requests may wait for a third party.
const (
	preparePace = 2 + iota
	syncPace
	allPaces
)

// paceOf returns the pace of an operation other than READ, or nil.
func (s *target) paceOf(op wire.Op) *pace {
	switch op {
	case wire.OpPrepare:
		return &s.paces[preparePace]
	case wire.OpSync:
		return &s.paces[syncPace]
	}
	return nil
}

// reportLags tells the metadata leader in each round which targets are slow, if any are. An idle client has no rounds.
func (ts *Targets) reportLags(to lag.Leader) {
	var samples []lag.Sample
	for round := 1; pause.For(ts.work.Ctx, lag.Round); round++ {
		if round%int(lag.MissEvery/lag.Round) == 0 {
			ts.reportMisses(to)
		}
		ts.reportSilent()
		all := ts.slowRails()
		for kind := range allPaces {
			samples = ts.appendSamples(samples[:0], kind)
			all = append(all, lag.Compare(samples)...)
		}
		lag.Send(ts.work.Ctx, to, ts.cfg.CallTimeout, all)
		if len(all) == 0 && ts.isIdle() {
			_ = pause.Await(ts.work.Ctx, ts.used)
		}
	}
}

// isIdle reports whether no target is silent, and none has had a request lately.
func (ts *Targets) isIdle() bool {
	lately := time.Now().Add(-lag.MissEvery).UnixNano()
	for _, v := range ts.byID.Range {
		seen := v.(*target)
		for i := range seen.paces {
			if p := &seen.paces[i]; p.inFlight.Load() > 0 || p.ended.Load() > lately {
				return false
			}
		}
		if seen.isSilent() {
			return false
		}
	}
	return true
}

func (ts *Targets) appendSamples(to []lag.Sample, kind int) []lag.Sample {
	m, now := ts.Map(), time.Now().UnixNano()
	for _, v := range ts.byID.Range {
		seen := v.(*target)
		p := &seen.paces[kind]
		until := p.ended.Load()
		if p.inFlight.Load() > 0 {
			until = now
		}
		if wait := p.orSilence(p.last.Load(), until); wait > 0 && m.IsUp(seen.id) {
			to = append(to, lag.Sample{
				Target: seen.id, Node: m.Target(seen.id).Node, Wait: time.Duration(wait), Age: (now - until) / int64(lag.Round),
			})
		}
	}
	return to
}

// reportSilent repeats the reports about targets that leave writes unanswered. Each write reports only once in a timeout.
func (ts *Targets) reportSilent() {
	for _, v := range ts.byID.Range {
		seen := v.(*target)
		p := &seen.paces[preparePace]
		if since := p.silent.Load(); since != 0 && p.inFlight.Load() > 0 && ts.silence(seen.id, time.Unix(0, since)) >= ts.cfg.CallTimeout {
			ts.report(seen.id, errSilent)
		}
	}
}

// slowRails returns a report for each node to which the transport avoids a rail.
func (ts *Targets) slowRails() (all []lag.Report) {
	t, ok := ts.cfg.Transport.(interface {
		SlowRails() map[transport.Addr]string
	})
	if !ok {
		return nil
	}
	m, slow := ts.Map(), t.SlowRails()
	for i := 0; i < len(m.Targets) && len(slow) > 0; i++ {
		id := m.Targets[i].ID
		if n := m.NodeOf(id); n != nil && m.IsUp(id) && slow[n.Addr] != "" {
			all = append(all, lag.Report{Target: id, Rail: slow[n.Addr]})
			delete(slow, n.Addr)
		}
	}
	return all
}
