package state

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// snapshots has the commands that make and remove snapshots (catalog.go).
type snapshots struct {
	cluster  *cluster
	accounts *accounts
	lineage  *lineage
	policies *policies
	catalog  *catalog
	pauses   *pauses
}

const (
	// maxSnapshots bounds the snapshots of an account.
	maxSnapshots = 256
	// leastEvery is the shortest time between scheduled snapshots.
	leastEvery = time.Second
	// Once any policy is set, users can make snapshots only while the cluster has fewer than usersTags. The remaining
	// tags are for the admin.
	usersTags = 28000
)

// mayManage refuses a command on a directory's snapshots, unless the directory is the top of an account and the caller
// acts as its owner.
func mayManage(v visitor, dir *Inode) *metapb.Response {
	if !v.ActsAsOwner(&dir.Attr) {
		return metapb.Refuse(wire.StatusPermission, "only the owner of the directory, or an admin, makes and removes its snapshots")
	}
	if noAccount(dir) != nil {
		return metapb.Refuse(wire.StatusInvalid, "it has no quota of its own: name the directory around it that has one (`rfs snapshot ls` shows it), or ask an admin for `rfs quota set`")
	}
	return nil
}

func (ss *snapshots) create(t *Tx, v visitor, dir *Inode, op *metapb.CreateSnapshot, admin bool) *metapb.Response {
	if no := cmp.Or(mayManage(v, dir), ss.notYet(t, dir)); no != nil {
		return no
	}
	set := ss.catalog.setOf(t, dir.Inode)
	s := &metapb.Snapshot{Name: op.GetName(), Tag: ss.catalog.freeTag(t.index), Time: t.served, Scheduled: op.GetScheduled(), Losses: losses(ss.cluster.cmap)}
	if len(s.Name) == 0 {
		s.Name = freeName(set, t.served)
	}
	if ss.cluster.has(placement.Version7) {
		s.Scheduled = s.Scheduled && admin // only the leader follows the schedule
		if !admin || s.Scheduled && !set.GetAdminsSchedule() && !ss.policies.protects(dir.Inode) {
			s.User = new(dir.UID)
		}
	}
	asker := &v
	if s.Scheduled {
		asker = nil
	}
	no := t.whole(dir.Inode, asker)
	switch {
	case no != nil:
	case attr.CheckName(s.Name) != wire.StatusOK:
		no = metapb.Refuse(wire.StatusInvalid, "a snapshot cannot have the name %.40q: want a name that a directory could have", s.Name)
	case named(set, s.Name) != nil:
		no = metapb.Refuse(wire.StatusExist, "it has a snapshot %q already", s.Name)
	case len(set.GetAll()) >= maxSnapshots:
		no = metapb.Refuse(wire.StatusTooManyLinks, "it has %d snapshots, which is the most: remove some (rfs snapshot rm)", maxSnapshots)
	case s.Tag == 0:
		no = metapb.Refuse(wire.StatusTooManyLinks, "the cluster has %d snapshots, which is the most: remove some (rfs snapshot rm)", len(ss.catalog.tags))
	case s.User != nil && len(ss.policies.stored) > 0:
		no = ss.mayAdd(set, s, op.GetElsewhere())
	}
	if s.Scheduled && set.GetRule() != nil {
		if set.Tried = t.served; no != nil {
			set.Failed, set.Failure = s.Name, no.GetDetail()
		}
	}
	if no != nil {
		return no
	}
	if s.User != nil && ss.policies.stored.Of(dir.Inode).GetInterval() > 0 {
		set.Began = t.served
	}
	ss.spare(t, dir.Inode) // the leader may not have noticed yet that the bound is exceeded
	set.All, ss.catalog.tags[s.Tag] = append(set.All, s), dir.Inode
	ss.pauses.put(t, &metapb.Pause{Object: uint64(dir.Inode), Index: t.index, Account: true})
	return &metapb.Response{Subtree: &metapb.SubtreeReply{Snapshot: proto.CloneOf(s)}}
}

// mayAdd refuses a user's snapshot that the policy does not allow. It uses StatusQuota only for a snapshot that comes
// too soon after the previous one. elsewhere counts the user's snapshots in other Raft groups.
func (ss *snapshots) mayAdd(set *metapb.SnapshotSet, s *metapb.Snapshot, elsewhere uint32) *metapb.Response {
	account := rfs.InodeID(set.GetAccount())
	policy, keep := ss.policies.stored.Of(account), set.GetRule().GetKeep()
	all, scheduled := countOf(set, func(*metapb.Snapshot) bool { return true }), countOf(set, (*metapb.Snapshot).GetScheduled)
	tooMany := func(format string, n uint32) *metapb.Response {
		return metapb.Refuse(wire.StatusTooManyLinks, format+": remove some (rfs snapshot rm), or ask an admin", n)
	}
	switch since := s.GetTime() - set.GetBegan(); {
	case s.GetScheduled() && scheduled >= keep: // it replaces an older scheduled snapshot
	case policy.GetSnapshots() > 0 && all >= policy.GetSnapshots():
		return tooMany("the admin allows it %d snapshots", policy.GetSnapshots())
	case policy.GetUserSnapshots() > 0 && ss.countOfUser(s.GetUser())+elsewhere >= policy.GetUserSnapshots():
		return tooMany("the admin allows %d snapshots in all directories of one owner", policy.GetUserSnapshots())
	case len(ss.catalog.tags) >= usersTags:
		return tooMany("the cluster has %d snapshots, and the rest is the admin's", usersTags)
	case policy.GetProtect() && all-scheduled+keep+1 >= maxSnapshots:
		return isProtected("takes the room that its schedule needs")
	case policy.GetProtect() && ss.isOverBound(account):
		return isProtected("makes more snapshots while they hold more than their bound")
	case !s.GetScheduled() && set.GetBegan() != 0 && since >= 0 && since < policy.GetInterval():
		// For scheduled snapshots, the leader enforces the interval.
		left := time.Duration(policy.GetInterval()-since).Truncate(time.Second) + time.Second
		return metapb.Refuse(wire.StatusQuota, "the admin allows it one snapshot in %v: try again in %v", time.Duration(policy.GetInterval()), left)
	}
	return nil
}

// countOf counts the snapshots that are not removed and for which counts returns true.
func countOf(set *metapb.SnapshotSet, counts func(*metapb.Snapshot) bool) (n uint32) {
	for _, s := range set.GetAll() {
		if !s.GetRemoved() && counts(s) {
			n++
		}
	}
	return n
}

func (ss *snapshots) countOfUser(uid uint32) (n uint32) {
	for _, set := range ss.catalog.sets {
		n += countOf(set, func(s *metapb.Snapshot) bool { return s.User != nil && s.GetUser() == uid })
	}
	return n
}

// notYet refuses a snapshot while the previous snapshot is being taken, and while a background pass (naming or quota
// counting) is still changing inodes below the directory.
func (ss *snapshots) notYet(t *Tx, dir *Inode) *metapb.Response {
	switch {
	case ss.pauses.all[dir.Inode] != nil:
		return &metapb.Response{Paused: uint64(dir.Inode)}
	case ss.lineage.naming != nil:
		return stillNaming()
	}
	for below := range ss.accounts.uncounted {
		if ss.lineage.pathOf(t, below).isWithin(dir.Inode) {
			return metapb.Refuse(wire.StatusWouldBlock, "its files are still being counted for a new quota: try again later")
		}
	}
	return nil
}

// freeName returns an unused snapshot name that is derived from now, in ns since 1970.
func freeName(set *metapb.SnapshotSet, now int64) []byte {
	first := time.Unix(0, now).UTC().Format("2006-01-02T150405Z")
	name := []byte(first)
	for i := 2; named(set, name) != nil; i++ {
		name = fmt.Appendf(nil, "%s-%d", first, i)
	}
	return name
}

// losses returns a number that rises when a slot loses writes that were not flushed.
func losses(m *placement.Map) (sum uint64) {
	sum = m.Removals.Losses
	for i := range m.Pools {
		for j := range m.Pools[i].Slots {
			sum += uint64(m.Pools[i].Slots[j].Lost.End)
		}
	}
	return sum
}

// endPause ends a pause. Unless op reports a failure, the leader has verified that no writers are left.
func (ss *snapshots) endPause(t *Tx, op *metapb.EndPause) *metapb.Response {
	p := ss.pauses.all[rfs.InodeID(op.GetObject())]
	switch {
	case p.GetIndex() != op.GetIndex() || p == nil:
	case p.GetAccount():
		ss.pauses.end(t, p)
		ss.takeSnapshot(t, rfs.InodeID(p.GetObject()), op.GetFailure())
	case op.GetFailure() != "" && !p.GetFailed():
		ss.pauses.put(t, &metapb.Pause{Object: p.GetObject(), Index: p.GetIndex(), Failed: true})
	default:
		ss.pauses.end(t, p)
	}
	return &metapb.Response{}
}

// takeSnapshot assigns the current Raft index to the snapshot for which an account was paused. If the pause has
// failed, it drops the snapshot.
func (ss *snapshots) takeSnapshot(t *Tx, account rfs.InodeID, failure string) {
	all := ss.catalog.sets[account].GetAll()
	if len(all) == 0 || all[len(all)-1].GetIndex() != 0 || all[len(all)-1].GetRemoved() { // it was removed meanwhile
		return
	}
	set, s := ss.catalog.setOf(t, account), all[len(all)-1]
	if failure = cmp.Or(failure, t.whole(account, nil).GetDetail()); failure != "" {
		set.Failed, set.Failure = s.GetName(), failure
		ss.catalog.forget(account, len(all)-1)
		return
	}
	used := ss.accounts.usedBy(account)
	s.Index, s.Time, s.Files, s.Bytes = t.index, t.served, used.Files, used.Bytes
}

// synced marks snapshots as ready. A snapshot fails instead if targets have lost writes since it began, because its
// files might lack those writes permanently.
func (ss *snapshots) synced(t *Tx, op *metapb.SnapshotsSynced) *metapb.Response {
	lost := losses(ss.cluster.cmap)
	for _, tag := range op.GetTags() {
		set, s := ss.catalog.withTag(tag)
		if s.GetIndex() == 0 || s.GetReady() || s.GetRemoved() {
			continue
		}
		if ss.catalog.touch(t, rfs.InodeID(set.GetAccount())); s.GetLosses() == lost {
			s.Ready, set.Failed, set.Failure = true, nil, ""
		} else {
			s.Removed, set.Failed, set.Failure = true, s.GetName(), "targets lost writes that they had not flushed: try again"
		}
	}
	return &metapb.Response{}
}

func (ss *snapshots) remove(t *Tx, v visitor, dir *Inode, op *metapb.RemoveSnapshot, admin bool) *metapb.Response {
	if no := mayManage(v, dir); no != nil {
		return no
	}
	s := named(ss.catalog.sets[dir.Inode], op.GetName())
	if s == nil {
		return noSnapshot(op.GetName())
	}
	if s.Removed = true; admin && op.GetReason() != metapb.Eviction_NONE {
		ss.noteEviction(t, dir.Inode, op)
	}
	ss.catalog.touch(t, dir.Inode)
	return &metapb.Response{}
}

func noSnapshot(name []byte) *metapb.Response {
	return metapb.Refuse(wire.StatusNotFound, "it has no snapshot %.255q: `rfs snapshot ls` lists them", name)
}

// setRule replaces the rule of an account. A bound that is set with a cluster key is the admin's, and users can only
// lower it.
func (ss *snapshots) setRule(t *Tx, v visitor, dir *Inode, cmd *metapb.SubtreeCommand) *metapb.Response {
	op, old := cmd.GetSnapshotRule(), ss.catalog.sets[dir.Inode].GetRule()
	if no := cmp.Or(mayManage(v, dir), badTime(op.GetEvery())); no != nil {
		return no
	}
	if every := time.Duration(op.GetEvery()); every > 0 && (every < leastEvery || op.GetKeep() == 0 || op.GetKeep() >= maxSnapshots) || op.GetMost() < 0 {
		return metapb.Refuse(wire.StatusInvalid, "a snapshot every %v, of which %d are kept: want at least %v, and 1 to %d", every, op.GetKeep(), leastEvery, maxSnapshots-1)
	}
	if no := ss.mayHaveRule(dir.Inode, cmd); no != nil {
		return no
	}
	if no := t.maySchedule(v, dir); no != nil && op.GetEvery() > 0 && !sameSchedule(op, old) {
		return no
	}
	set, rule := ss.catalog.setOf(t, dir.Inode), proto.CloneOf(op)
	if ss.cluster.has(placement.Version7) {
		if !sameSchedule(op, old) || isAdmins(cmd) && proto.Equal(op, old) { // admins adopt a schedule by repeating it
			set.AdminsSchedule = isAdmins(cmd) && op.GetEvery() > 0
		}
		switch changed := op.GetMost() != old.GetMost(); {
		case cmd.GetCaller() != nil && changed:
			rule.Most, set.OwnersMost = old.GetMost(), op.GetMost()
		case cmd.GetCaller() != nil, changed:
			set.OwnersMost = 0
		}
	}
	if set.Rule = rule; rule.GetEvery() == 0 && rule.GetMost() == 0 && set.GetOwnersMost() == 0 {
		set.Rule, set.Tried = nil, 0
	}
	return &metapb.Response{}
}

func sameSchedule(a, b *metapb.SnapshotRule) bool {
	return a.GetEvery() == b.GetEvery() && a.GetKeep() == b.GetKeep()
}

// mayHaveRule refuses changes to a rule that exceed the admin's bounds.
func (ss *snapshots) mayHaveRule(account rfs.InodeID, cmd *metapb.SubtreeCommand) *metapb.Response {
	op, set, policy := cmd.GetSnapshotRule(), ss.catalog.sets[account], ss.policies.stored.Of(account)
	quota, ceiling, byUser := ss.accounts.limitOf(account).Bytes, ss.ceiling(account), cmd.GetCaller() != nil
	switch {
	case isAdmins(cmd):
	case !ss.cluster.has(placement.Version7):
		if quota > 0 && op.GetMost() > max(quota, ceiling) {
			return metapb.Refuse(wire.StatusPermission, "only an admin lets snapshots hold more than the quota of %d bytes", quota)
		}
	case byUser && ceiling > 0 && op.GetMost() > max(ceiling, set.GetOwnersMost()),
		!byUser && policy.GetHeld() > 0 && op.GetMost() > max(ceiling, policy.GetHeld()):
		return metapb.Refuse(wire.StatusPermission, "only an admin lets its snapshots hold more than %d bytes", ceiling)
	case op.GetEvery() == 0 || sameSchedule(op, set.GetRule()):
	case op.GetEvery() < policy.GetInterval():
		return metapb.Refuse(wire.StatusPermission, "the admin allows it one snapshot in %v: give --every at least that", time.Duration(policy.GetInterval()))
	case policy.GetSnapshots() > 0 && op.GetKeep() > policy.GetSnapshots():
		return metapb.Refuse(wire.StatusPermission, "the admin allows it %d snapshots: give --keep at most that", policy.GetSnapshots())
	}
	return nil
}

// listSnapshots answers ListSnapshots. The answer has names from above the directory, so it is only for a caller who
// can go up to the top of the account.
func (s *Machine) listSnapshots(v visitor, dir *Inode, q *metapb.SubtreeQuery, budget int) (*metapb.Response, error) {
	op := q.GetListSnapshots()
	if op.GetBorder() != 0 {
		stub, err := v.node(rfs.InodeID(op.GetBorder()))
		if stub == nil || !stub.isStub() || stub.Parent != dir.Inode {
			return metapb.Refused(wire.StatusStale), err
		}
		dir = stub
	}
	account := home(dir.Account)
	at, err := v.pathNode(dir.Inode, map[rfs.InodeID]*pathNode{})
	top := at
	for top != nil && top.dir != account && top.from == nil {
		top = top.up
	}
	if top != nil && top.from != nil {
		account = top.dir
	}
	if q.GetCaller() != nil && !v.mayClimb(at, account) {
		return metapb.Refuse(wire.StatusAccess, "its snapshots are those of a directory above, which you may not enter"), err
	}
	rep := &metapb.SubtreeReply{}
	for ; at != nil && at.dir != account; at = at.up {
		rep.Way = append(rep.Way, at.name)
	}
	if slices.Reverse(rep.Way); account != home(dir.Account) { // it begins in another Raft group
		rest := &metapb.SubtreeQuery_ListSnapshots{ListSnapshots: &metapb.ListSnapshots{After: op.GetAfter(), Border: uint64(account)}}
		rep.Crossing = &metapb.Crossing{Rest: &metapb.SubtreeQuery{Dir: top.from.GetOuter(), Op: rest}}
		return &metapb.Response{Subtree: rep}, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if rep.Snapshots = s.described(account); q.GetCaller() != nil && rep.Snapshots.GetOwnersMost() > 0 {
		rep.Snapshots.Rule.Most = rep.Snapshots.GetOwnersMost() // the owner sends the rule back with a change
	}
	all := rep.Snapshots.GetAll()
	rep.Snapshots.All = nil
	budget -= proto.Size(rep)
	for _, x := range all {
		if x.GetRemoved() || x.GetIndex() > 0 && x.GetIndex() <= op.GetAfter() {
			continue
		}
		if budget -= proto.Size(x); budget < 0 && len(rep.Snapshots.All) > 0 {
			rep.More = true
			break
		}
		rep.Snapshots.All = append(rep.Snapshots.All, x)
	}
	return &metapb.Response{Subtree: rep}, err
}
