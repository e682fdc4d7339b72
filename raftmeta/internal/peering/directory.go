package peering

import (
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// A directory is what the leader of the first group has heard from the others. The zero value is ready.
type directory struct {
	mu     sync.Mutex
	heard  map[uint32]heard
	limits *state.RateLimits // for which stamp was computed
	stamp  uint64
}

// heard is the last report of a group.
type heard struct {
	at      time.Time
	open    bool // it can make directories
	load    uint32
	inodes  uint64
	freeing bool
	version placement.Version // that all its replicas understand
}

// liveRounds is for how many rounds after its last report a group gets new directories.
const liveRounds = 4

func (p *Peers) serveReport(ctx context.Context, r *grouppb.Report) *metapb.Response {
	self := r.GetSelf()
	if own, other := p.State.Map().ClusterID, attr.UUIDFrom(r.GetCluster()); other != own {
		return metapb.Refuse(wire.StatusPermission, "group %d is of cluster %v, and cluster.meta leads to cluster %v: correct that, or remove the folder group-%[1]d",
			self.GetNumber(), other, own)
	}
	if p.view.IsNews(r) {
		stored := &grouppb.Report{Self: self, Replicas: r.GetReplicas(), WantsBlock: r.GetWantsBlock(), TableVersion: r.GetTableVersion()}
		if rep := p.execute(ctx, &grouppb.Command{Op: &grouppb.Command_Reported{Reported: stored}}); rep.GetStatus() != 0 {
			return rep
		}
		p.heirs.noteTable(p.view.Table())
	}
	if table := p.view.Table(); isRemoved(table.Find(self.GetNumber())) {
		return grouppb.Answer(&grouppb.News{Table: table}) // it runs until its hosts have deleted it, and must end no session
	}
	p.directory.note(self.GetNumber(), heard{
		at: time.Now(), open: self.GetServes() && !self.GetClosed() && !r.GetCrowded(),
		load: r.GetLoad(), inodes: r.GetInodes(), freeing: r.GetFreeing(), version: placement.Version(r.GetUnderstands()),
	})
	p.load.now(p.Leader)
	p.Leader.Expire(r.GetSilent())
	p.Leader.Call(self.GetNumber(), r.GetCalled())

	said := p.Keeper.Hearsay(r.GetWantsSpaces())
	news := p.view.NewsFor(r, said.FencedBelow)
	news.Clock, news.Starved, news.Spaces, news.Absent = said.Clock, said.Starved, said.Spaces, p.absentGroups()
	news.Freeing, news.Final = said.Freeing, slices.DeleteFunc(slices.Clone(news.GetEnded()), p.Leader.WasSilent)
	if table := p.view.Table(); table.GetVersion() != r.GetTableVersion() {
		news.Table = table
	}
	for _, x := range p.liveGroups() {
		news.Live = append(news.Live, x.GetGroup())
	}
	limits := p.State.RateLimits()
	if news.LimitsStamp = p.directory.stampOf(limits); news.GetLimitsStamp() != r.GetLimitsStamp() {
		news.Followed.Limits = &grouppb.RateLimits{All: limits.All()}
	}
	return grouppb.Answer(news)
}

func (d *directory) note(group uint32, h heard) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.heard == nil {
		d.heard = map[uint32]heard{}
	}
	d.heard[group] = h
}

func (d *directory) all() map[uint32]heard {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.heard)
}

// stampOf returns a number that is the same for the same limits on every leader, and never 0.
func (d *directory) stampOf(limits *state.RateLimits) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.limits != limits {
		h := fnv.New64a()
		h.Write(grouppb.Encode(&grouppb.RateLimits{All: limits.All()}))
		d.limits, d.stamp = limits, h.Sum64()|1
	}
	return d.stamp
}

// liveGroups returns the further groups that take new directories, by number.
func (p *Peers) liveGroups() (live []*metapb.GroupLoad) {
	all := p.directory.all()
	for _, g := range p.view.Table().GetGroups() {
		if h := all[g.GetNumber()]; g.GetState() == grouppb.Group_ACTIVE && h.open && time.Since(h.at) <= liveRounds*p.Round {
			live = append(live, &metapb.GroupLoad{Group: g.GetNumber(), Entries: h.load})
		}
	}
	return live
}

// absentGroups returns the further groups that may have directories, and have not reported lately.
func (p *Peers) absentGroups() (absent []uint32) {
	all := p.directory.all()
	for _, g := range p.view.Table().GetGroups() {
		if g.GetState() < grouppb.Group_CLOSED && time.Since(all[g.GetNumber()].at) > 2*liveRounds*p.Round {
			absent = append(absent, g.GetNumber())
		}
	}
	return absent
}

// Versions returns, for each further group, the newest cluster version that all its replicas understand. A group counts
// as down if one of them is.
func (p *Peers) Versions() (all []attr.Participant) {
	heard := p.directory.all()
	for _, g := range p.view.Table().GetGroups() {
		if g.GetState() == grouppb.Group_REMOVED {
			continue
		}
		h := heard[g.GetNumber()]
		if time.Since(h.at) > 2*liveRounds*p.Round {
			h.version = 0
		}
		all = append(all, attr.Participant{Kind: "replica", Name: fmt.Sprint("of group ", g.GetNumber()), Version: h.version, Down: h.version == 0})
	}
	return all
}

// Inodes returns how many inodes the further groups have last reported, without their roots.
func (p *Peers) Inodes() (sum uint64) {
	all := p.directory.all()
	for _, g := range p.view.Table().GetGroups() {
		if !isRemoved(g) {
			sum += max(all[g.GetNumber()].inodes, 1) - 1
		}
	}
	return sum
}

// Freeing reports whether the trash of a further group will give space back.
func (p *Peers) Freeing() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.directory.all())), func(h heard) bool {
		return h.freeing && time.Since(h.at) <= 2*liveRounds*p.Round
	})
}

// Load returns the group's log entries a second.
func (p *Peers) Load() uint32 { return p.load.now(p.Leader) }

// A load measures the log entries of a group each second, on average over about loadTime. The zero value is ready.
type load struct {
	mu      sync.Mutex
	at      time.Time
	entries uint64
	rate    float64
}

const loadTime = 30 * time.Second

func (l *load) now(of Leader) uint32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, entries := time.Now(), of.Entries()
	if passed := now.Sub(l.at); !l.at.IsZero() && passed > 0 {
		l.rate += (float64(entries-l.entries) - l.rate*passed.Seconds()) / max(loadTime, passed).Seconds()
	} else if !l.at.IsZero() {
		return uint32(l.rate)
	}
	l.at, l.entries = now, entries
	return uint32(l.rate)
}
