package state

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
)

// Each Raft group purges its own files. The leader of a further group scans the group's root for all rules that its
// tops inherit, as if they were one rule of that root.

// follow prepares the rules that a top is about to inherit instead of old. Like a new rule, one that arrives removes
// nothing until the clients of this group know of it.
func (ag *aging) follow(t *Tx, old, from *grouppb.Inherited) {
	for _, x := range from.GetRules() {
		if x.From = 0; x.GetSpares() {
			continue
		}
		ag.trash.startClock(t)
		x.From, t.effects.Queued = t.served+leastWarning, true
		for _, was := range old.GetRules() {
			if !was.GetSpares() && was.GetRule().GetAccount() == x.GetRule().GetAccount() && was.GetRule().GetFrom() == x.GetRule().GetFrom() {
				x.From = was.GetFrom()
			}
		}
	}
	for _, x := range from.GetRules() {
		if since := t.served - x.GetRule().GetSet(); max(since, -since) < clockSlack { // as in setRule
			ag.trash.putClock(t, clock{last: t.served})
		}
	}
}

// scopesOf returns the rules that a top inherits, for a scan in whose path the names below the top begin at an offset.
func scopesOf(from *grouppb.Inherited, offset int) (all []scope) {
	for _, x := range from.GetRules() {
		if !x.GetSpares() {
			s := newScope(proto.CloneOf(x.GetRule()), offset)
			s.From, s.way = max(s.GetFrom(), x.GetFrom()), x.GetWay()
			all = append(all, s)
		}
	}
	return all
}

// inheritedRule returns an inherited rule by which the file n in dir is due, or nil. r leads there from the group's
// root. A rule with a trash comes first.
func (ag *aging) inheritedRule(t *Tx, dir *Inode, r *metapb.Route, n *Inode) (found *metapb.AgeRule) {
	_, path, _ := bytes.Cut(r.GetPath(), []byte("/"))
	for _, s := range scopesOf(t.lineage.pathOf(t, dir.Inode).inheritedAt(), 0) {
		spared := s.sparesOwner(n) || dueTime(s.AgeRule, n) > ag.trash.clock.last || s.exempt.Match(s.below(path), false)
		for i := range path {
			spared = spared || path[i] == '/' && s.exempt.Match(s.below(path[:i]), true)
		}
		if !spared && (found == nil || found.GetNoTrash()) {
			found = s.AgeRule
		}
	}
	return found
}

// isHiddenRoot reports whether a directory is the root of a further group.
func (r reader) isHiddenRoot(dir rfs.InodeID) (bool, error) {
	if dir != rfs.RootInode {
		return false, nil
	}
	self, err := r.get(keyOf(r.half, kSelf))
	return self != nil, err
}

// inheritedRules is the part of rulesIn for a top. live says that it is the space of a running job.
func (s *scanner) inheritedRules(dir rfs.InodeID, around []scope) (rules []scope, live bool, _ error) {
	from := new(grouppb.Inherited)
	isTop, err := s.message(topKey(s.half, dir), from)
	if !isTop || s.op.GetDue().GetOnly() != nil && !s.allTops {
		return around, from.GetLive(), err
	}
	return scopesOf(from, len(s.path)), from.GetLive(), err
}
