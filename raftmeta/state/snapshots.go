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
	catalog  *catalog
	pauses   *pauses
}

const (
	// maxSnapshots bounds the snapshots of an account.
	maxSnapshots = 256
	// leastEvery is the shortest time between scheduled snapshots.
	leastEvery = time.Second
)

// mayManage refuses a command about the snapshots of a directory, unless that is the top of an account and the caller's.
func mayManage(v visitor, dir *Inode) *metapb.Response {
	if !v.ActsAsOwner(&dir.Attr) {
		return metapb.Refuse(wire.StatusPermission, "only the owner of the directory, or an admin, makes and removes its snapshots")
	}
	if noAccount(dir) != nil {
		return metapb.Refuse(wire.StatusInvalid, "it has no quota of its own: name the directory around it that has one (`rfs snapshot ls` shows it), or ask an admin for `rfs quota set`")
	}
	return nil
}

func (ss *snapshots) create(t *Tx, v visitor, dir *Inode, op *metapb.CreateSnapshot) *metapb.Response {
	if no := cmp.Or(mayManage(v, dir), ss.notYet(t, dir)); no != nil {
		return no
	}
	set := ss.catalog.setOf(t, dir.Inode)
	s := &metapb.Snapshot{Name: op.GetName(), Tag: ss.catalog.freeTag(t.index), Time: t.served, Scheduled: op.GetScheduled(), Losses: losses(ss.cluster.cmap)}
	if len(s.Name) == 0 {
		s.Name = freeName(set, t.served)
	}
	var no *metapb.Response
	switch {
	case attr.CheckName(s.Name) != wire.StatusOK:
		no = metapb.Refuse(wire.StatusInvalid, "a snapshot cannot have the name %.40q: want a name that a directory could have", s.Name)
	case named(set, s.Name) != nil:
		no = metapb.Refuse(wire.StatusExist, "it has a snapshot %q already", s.Name)
	case len(set.GetAll()) >= maxSnapshots:
		no = metapb.Refuse(wire.StatusTooManyLinks, "it has %d snapshots, which is the most: remove some (rfs snapshot rm)", maxSnapshots)
	case s.Tag == 0:
		no = metapb.Refuse(wire.StatusTooManyLinks, "the cluster has %d snapshots, which is the most: remove some (rfs snapshot rm)", len(ss.catalog.tags))
	}
	if s.Scheduled && set.GetRule() != nil {
		if set.Tried = t.served; no != nil {
			set.Failed, set.Failure = s.Name, no.GetDetail()
		}
	}
	if no != nil {
		return no
	}
	set.All, ss.catalog.tags[s.Tag] = append(set.All, s), dir.Inode
	ss.pauses.put(t, &metapb.Pause{Object: uint64(dir.Inode), Index: t.index, Account: true})
	return &metapb.Response{Subtree: &metapb.SubtreeReply{Snapshot: proto.CloneOf(s)}}
}

// notYet refuses a snapshot while the one before is being taken, and while inodes below the directory are changed in steps.
func (ss *snapshots) notYet(t *Tx, dir *Inode) *metapb.Response {
	switch {
	case ss.pauses.all[dir.Inode] != nil:
		return &metapb.Response{Paused: uint64(dir.Inode)}
	case ss.lineage.naming != nil:
		return stillNaming()
	}
	for below := range ss.accounts.uncounted {
		if ss.lineage.spotOf(t, below).isWithin(dir.Inode) {
			return metapb.Refuse(wire.StatusWouldBlock, "its files are still being counted for a new quota: try again later")
		}
	}
	return nil
}

// freeName returns a name for a snapshot of a time, in ns since 1970.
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
	for i := range m.Pools {
		for j := range m.Pools[i].Slots {
			sum += uint64(m.Pools[i].Slots[j].Lost.End)
		}
	}
	return sum
}

// endPause ends a pause. The leader has seen that it has no writers left, unless it names a failure.
func (ss *snapshots) endPause(t *Tx, op *metapb.EndPause) *metapb.Response {
	p := ss.pauses.all[rfs.InodeID(op.GetObject())]
	switch {
	case p.GetIndex() != op.GetIndex() || p == nil:
	case p.GetAccount():
		ss.pauses.end(t, p)
		ss.take(t, rfs.InodeID(p.GetObject()), op.GetFailure())
	case op.GetFailure() != "" && !p.GetFailed():
		ss.pauses.put(t, &metapb.Pause{Object: p.GetObject(), Index: p.GetIndex(), Failed: true})
	default:
		ss.pauses.end(t, p)
	}
	return &metapb.Response{}
}

// take is the moment of the snapshot for which an account was paused.
func (ss *snapshots) take(t *Tx, account rfs.InodeID, failure string) {
	all := ss.catalog.sets[account].GetAll()
	if len(all) == 0 || all[len(all)-1].GetIndex() != 0 || all[len(all)-1].GetRemoved() { // it was removed meanwhile
		return
	}
	set, s := ss.catalog.setOf(t, account), all[len(all)-1]
	if failure != "" {
		set.Failed, set.Failure = s.GetName(), failure
		ss.catalog.forget(account, len(all)-1)
		return
	}
	used := ss.accounts.usedBy(account)
	s.Index, s.Time, s.Files, s.Bytes = t.index, t.served, used.Files, used.Bytes
}

// synced makes snapshots ready. They fail if targets have lost writes since they began, because their files might lack these for good.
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

func (ss *snapshots) remove(t *Tx, v visitor, dir *Inode, op *metapb.RemoveSnapshot) *metapb.Response {
	if no := mayManage(v, dir); no != nil {
		return no
	}
	s := named(ss.catalog.sets[dir.Inode], op.GetName())
	if s == nil {
		return noSnapshot(op.GetName())
	}
	s.Removed = true
	ss.catalog.touch(t, dir.Inode)
	return &metapb.Response{}
}

func noSnapshot(name []byte) *metapb.Response {
	return metapb.Refuse(wire.StatusNotFound, "it has no snapshot %.255q: `rfs snapshot ls` lists them", name)
}

// setRule replaces the rule of an account. Only an admin lets snapshots hold more than the quota.
func (ss *snapshots) setRule(t *Tx, v visitor, dir *Inode, op *metapb.SnapshotRule, admin bool) *metapb.Response {
	if no := cmp.Or(mayManage(v, dir), badTime(op.GetEvery())); no != nil {
		return no
	}
	limit, had := ss.accounts.limitOf(dir.Inode).Bytes, ss.catalog.sets[dir.Inode].GetRule().GetMost()
	switch every := time.Duration(op.GetEvery()); {
	case every > 0 && (every < leastEvery || op.GetKeep() == 0 || op.GetKeep() >= maxSnapshots) || op.GetMost() < 0:
		return metapb.Refuse(wire.StatusInvalid, "a snapshot every %v, of which %d are kept: want at least %v, and 1 to %d", every, op.GetKeep(), leastEvery, maxSnapshots-1)
	case limit > 0 && op.GetMost() > max(limit, had) && !admin:
		return metapb.Refuse(wire.StatusPermission, "only an admin lets snapshots hold more than the quota of %d bytes", limit)
	}
	set := ss.catalog.setOf(t, dir.Inode)
	if set.Rule = proto.CloneOf(op); op.GetEvery() == 0 && op.GetMost() == 0 {
		set.Rule, set.Tried = nil, 0
	}
	return &metapb.Response{}
}

// listSnapshots answers ListSnapshots.
func (s *Machine) listSnapshots(v visitor, dir *Inode, op *metapb.ListSnapshots, room int) (*metapb.Response, error) {
	account := home(dir.Account)
	at, err := v.spot(dir.Inode, map[rfs.InodeID]*spot{})
	rep := &metapb.SubtreeReply{}
	for ; at != nil && at.dir != account; at = at.up {
		rep.Way = append(rep.Way, at.name)
	}
	slices.Reverse(rep.Way)
	s.mu.RLock()
	defer s.mu.RUnlock()
	rep.Snapshots = s.described(account)
	all := rep.Snapshots.GetAll()
	rep.Snapshots.All = nil
	room -= proto.Size(rep)
	for _, x := range all {
		if x.GetRemoved() || x.GetIndex() > 0 && x.GetIndex() <= op.GetAfter() {
			continue
		}
		if room -= proto.Size(x); room < 0 && len(rep.Snapshots.All) > 0 {
			rep.More = true
			break
		}
		rep.Snapshots.All = append(rep.Snapshots.All, x)
	}
	return &metapb.Response{Subtree: rep}, err
}
