package state

import (
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The quota and the other settings of a directory are stored under its inode number, and end with its removal. Since
// version 7 its ghost has a copy, which a restore stores under the directory's new number. The trash needs no copy,
// because it lasts as long as it has ghosts.

// settingsOf returns the encoded settings of a directory that is about to be removed. Most directories have none.
func (tr *trash) settingsOf(t *Tx, dir *Inode) []byte {
	s := &metapb.DirSettings{Public: t.read(keyOf(t.half, kPublic).ino(dir.Inode)) != nil}
	if s.Account = dir.Account == dir.Inode; s.Account {
		limit := t.accounts.limitOf(dir.Inode)
		s.Bytes, s.Files = limit.Bytes, limit.Files
	}
	if v := t.read(keyOf(t.half, kAgeRule).ino(dir.Inode)); v != nil {
		s.Purge = new(metapb.AgeRule)
		t.fail(decodeMessage(v, s.Purge))
	}
	set := tr.catalog.sets[dir.Inode]
	s.Snapshots = &metapb.SnapshotSet{
		Rule: set.GetRule(), OwnersMost: set.GetOwnersMost(), AdminsSchedule: set.GetAdminsSchedule(), Began: set.GetBegan(),
		Policy: tr.catalog.policies.stored[dir.Inode],
	}
	if proto.Size(s.Snapshots) == 0 {
		s.Snapshots = nil
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(s)
	t.fail(err)
	return b
}

func (t *Tx) settingsIn(g *ghost) *metapb.DirSettings {
	s := new(metapb.DirSettings)
	t.fail(proto.Unmarshal(g.settings, s))
	return s
}

// restoreSettings applies the settings saved in a ghost to dir. If dir already has a trash or a purge rule, it keeps
// them. The caller stores dir.
func (u *undelete) restoreSettings(t *Tx, g *ghost, dir *Inode) {
	if !u.cluster.has(placement.Version7) {
		return
	}
	s := t.settingsIn(g)
	u.trash.move(t, g.inode, dir.Inode)
	if s.GetAccount() {
		u.accounts.open(t, dir, attr.Quota{Bytes: s.GetBytes(), Files: s.GetFiles()})
	}
	if rule := s.GetPurge(); rule != nil && u.aging.rules[dir.Inode] == nil {
		u.aging.dropRule(t, g.inode)
		rule.Account, rule.From = uint64(dir.Inode), warnedUntil(t, rule)
		u.aging.putRule(t, rule)
	}
	if s.GetSnapshots() != nil {
		u.catalog.policies.put(t, dir.Inode, s.Snapshots.GetPolicy())
		s.Snapshots.Policy = nil
		proto.Merge(u.catalog.setOf(t, dir.Inode), s.GetSnapshots())
	}
	if s.GetPublic() {
		u.stock.movePublic(t, g.inode, dir.Inode)
	}
}

// handOver gives the settings of a ghost to a new directory that has taken its name. The ghost loses them, so that no
// quota comes back twice. The directory stays unchanged if it has a quota of its own, or if snapshots tie its files to
// their account. The result is nil or a refusal.
func (u *undelete) handOver(t *Tx, v visitor, g *ghost, dir *Inode) *metapb.Response {
	if len(g.settings) == 0 || dir.Account == dir.Inode || !v.ActsAsOwner(&dir.Attr) ||
		u.catalog.hasSnapshots(dir.Account) && (dir.Size > 0 || t.inSnapshot(dir)) {
		return nil
	}
	if no := u.grants.recallFirst(t, dir, dir); no != nil {
		return no
	}
	u.restoreSettings(t, g, dir)
	t.putNode(dir)
	g.settings = nil
	t.set(g.key(t.half), g.encode())
	return nil
}

// movePublic transfers the public status of a removed directory to its replacement, unless the list of public
// directories is full.
func (st *stock) movePublic(t *Tx, from, to rfs.InodeID) {
	delete(st.public, from)
	t.del(keyOf(t.half, kPublic).ino(from))
	if len(st.public) < maxPublic {
		st.public[to] = struct{}{}
		t.set(keyOf(t.half, kPublic).ino(to), nil)
	}
}
