package state

import (
	"bytes"
	"fmt"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A snapshot is an index of one Raft group's log. So an account can have one only while all its files are in its own
// group. A top with an account of its own is left out, like any inner account. No snapshot has a stub.

// refuseDivided refuses a snapshot of an account that has files in another group. asker is nil if the answer is
// stored for all to read.
func (r reader) refuseDivided(account rfs.InodeID, asker *visitor) (*metapb.Response, error) {
	stub, err := r.divider(account)
	if stub == 0 || err != nil {
		return nil, err
	}
	name := stub.String()
	if asker != nil {
		if path := asker.pathBelow(account, stub); path != nil {
			name = fmt.Sprintf("%.255q", path)
		}
	}
	return metapb.Refuse(wire.StatusUnsupported, "its directory %s is in another metadata group, and a snapshot covers only one: give that directory a quota of its own (rfs quota set)", name), nil
}

// pathBelow returns the path from top to a directory, or nil unless the caller can find that by listings.
func (v visitor) pathBelow(top, dir rfs.InodeID) (path []byte) {
	at, _ := v.pathNode(dir, map[rfs.InodeID]*pathNode{}) // an error of the store counts as a denial
	for ; at != nil && at.dir != top && at.up != nil; at = at.up {
		if up, _ := v.node(at.up.dir); up == nil || !v.mayList(up) {
			return nil
		}
		path = slices.Concat([]byte("/"), at.name, path)
	}
	return bytes.TrimPrefix(path, []byte("/"))
}

func (t *Tx) whole(account rfs.InodeID, asker *visitor) *metapb.Response {
	no, err := t.refuseDivided(account, asker)
	t.fail(err)
	return no
}

// maySchedule refuses a schedule for an account that has, or is meant to get, files in other groups.
func (t *Tx) maySchedule(v visitor, dir *Inode) *metapb.Response {
	if dir.role == spread {
		return metapb.Refuse(wire.StatusUnsupported, "it is spread over the metadata groups, and a snapshot covers only one")
	}
	return t.whole(dir.Inode, &v)
}

// mayDivide refuses a border in an account whose schedule it would stop.
func (c *catalog) mayDivide(account rfs.InodeID) *metapb.Response {
	if c.sets[home(account)].GetRule().GetEvery() == 0 {
		return nil
	}
	return metapb.Refuse(wire.StatusUnsupported, "%s has scheduled snapshots, which cover only one metadata group: end the schedule first (rfs snapshot create DIR --every 0)", attr.NameAccount(home(account)))
}

// isBorder reports whether a new directory in d is born in another group, or refuses that. Any user can make a spread
// directory, and must not stop the snapshots of the account around it. So its directories stay in its group if that
// account has snapshots, or a schedule.
func (ns *names) isBorder(t *Tx, d *Inode, b *metapb.Birth) (bool, *metapb.Response) {
	if !ns.intents.isElsewhere(b) {
		return false, nil
	}
	no, account := ns.catalog.mayDivide(d.Account), home(d.Account)
	switch {
	case t.cmd.GetCreateJob() != nil:
		return true, nil
	case d.role == spread && (no != nil || account != d.Inode && len(ns.catalog.sets[account].GetAll()) > 0):
		return false, nil
	}
	return no == nil, no
}

// OwnerOf returns the user of a directory, or 0 if there is none.
func (s groupView) OwnerOf(dir rfs.InodeID) uint32 {
	if n, _ := s.node(dir); n != nil { // the command meets the error again
		return n.UID
	}
	return 0
}

// SnapshotsOf returns how many snapshots of this group count for a user's bound.
func (s groupView) SnapshotsOf(uid uint32) uint32 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.snapshots.countOfUser(uid)
}
