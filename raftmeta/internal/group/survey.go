package group

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"

	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// A report is what a replica tells the others of its store, in ReplicaStatus.scrub. It is little-endian, and later
// releases may append to it.
type report struct {
	Said   testimony
	Digest digest
}

func (g *Group) report() []byte {
	r := report{g.witness.load(), g.scrub.last()}
	if g.self.Load() != nil {
		// A leader counts acknowledgements of entries that it is still syncing.
		r.Said.Promised.Last = g.rlog.end()
	}
	b, _ := binary.Append(nil, binary.LittleEndian, &r) // its size is fixed
	return b
}

// A finding is the answer of one replica to a survey.
type finding struct {
	report
	exact       bool // if not, its release sends no report, and Said.Promised is an upper bound
	runs, leads bool
}

func findingOf(s *metapb.ReplicaStatus) (f finding) {
	_, err := binary.Decode(s.GetScrub(), binary.LittleEndian, &f.report)
	if f.exact = err == nil; !f.exact && s.GetTerm() != 0 {
		f.Said.Cluster, f.Said.ID = attr.UUIDFrom(s.GetCluster()), s.GetId()
		f.Said.Promised = promises{Term: s.GetTerm(), Last: position{s.GetTerm(), s.GetLast()}}
	}
	f.runs, f.leads = s.GetRole() != roleStopped && s.GetRole() != roleRemoved, s.GetRole() == roleLeader
	return f
}

// A survey is what the other replicas say of their stores. Its methods make the decisions of healing.
type survey struct {
	self   uint64
	voters []uint64           // by the newest state that any has; empty if none has one
	found  map[uint64]finding // of the others that have answered
}

// survey asks the other members. A replica without a state learns of them from those that call it.
func (g *Group) survey(ctx context.Context) survey {
	self, now := g.witness.load().identity(), g.latest.Load()
	s := survey{self: self.id, found: map[uint64]finding{}}
	members, applied := now.Members, now.Index
	asked := map[uint64]bool{self.id: true}
	for next := g.healing.callers(); ; clear(next) {
		for _, m := range members {
			next[m.ID] = g.addrOf(m)
		}
		maps.DeleteFunc(next, func(id uint64, _ transport.Addr) bool { return asked[id] })
		if len(next) == 0 {
			break
		}
		ids := slices.Sorted(maps.Keys(next))
		answers := make([]*metapb.ReplicaStatus, len(ids))
		_ = parallel.For(len(ids), len(ids), func(i int) error {
			answers[i], _ = g.askStatus(ctx, next[ids[i]]) // silence is no finding
			return nil
		})
		for i, id := range ids {
			f := findingOf(answers[i])
			if asked[id] = true; f.Said.identity() != (identity{self.cluster, id}) {
				continue
			}
			if s.found[id] = f; answers[i].GetApplied() > applied {
				members, applied = attr.MembersFromPB(answers[i].GetMembers()), answers[i].GetApplied()
			}
		}
	}
	for _, m := range members {
		if !m.Learner {
			s.voters = append(s.voters, m.ID)
		}
	}
	return s
}

// count returns how many other voters have given an answer that is ok.
func (s survey) count(ok func(finding) bool) (n int) {
	for _, id := range s.voters {
		if f, answered := s.found[id]; answered && ok(f) {
			n++
		}
	}
	return n
}

func (s survey) majority(ok func(finding) bool) bool { return s.count(ok) > len(s.voters)/2 }

// spares reports whether the group can do without a store whose log reaches to p.
func (s survey) spares(p position) bool {
	whole := func(f finding) bool { return f.runs && f.Said.whole() }
	hasAll := func(f finding) bool { return f.runs && f.exact && !f.Said.Damaged && !f.Said.Promised.Last.before(p) }
	return s.majority(whole) || s.count(hasAll) > 0
}

// bound returns a term and an entry beyond which nobody relies on the asking replica. Whatever that has promised, it
// has promised to a candidate or a leader, which has it too. So all voters must answer, unless a majority follows a
// leader without the asking replica.
func (s survey) bound() (term uint64, last position, ok bool) {
	for _, f := range s.found {
		term, last = max(term, f.Said.Promised.Term), later(last, f.Said.reach())
	}
	silent := func(id uint64) bool { return id != s.self && s.found[id].Said.ID == 0 }
	current := func(f finding) bool { return !f.Said.Unsure && f.Said.Promised.Term == term }
	led := s.majority(current) && s.count(func(f finding) bool { return f.leads && current(f) }) > 0
	return term, last, led || len(s.voters) > 0 && !slices.ContainsFunc(s.voters, silent)
}

// compare reports whether a majority agrees on another digest than own. If not, disputed says that some voter has
// another, and that own has no majority either.
func (s survey) compare(own digest) (outvoted, disputed bool) {
	differs := func(f finding) bool { return f.Digest.Index == own.Index && f.Digest != own }
	for _, other := range s.found {
		if differs(other) && s.majority(func(f finding) bool { return f.Digest == other.Digest }) {
			return true, false
		}
	}
	agree := s.count(func(f finding) bool { return f.Digest == own })
	if slices.Contains(s.voters, s.self) {
		agree++
	}
	return false, s.count(differs) > 0 && agree <= len(s.voters)/2
}
