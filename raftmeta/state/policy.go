package state

import (
	"cmp"
	"maps"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// policies owns the admin's policies (policy.proto). A policy binds all requests but the admin's: those of users
// through any mount, and those of programs with a client's key.
//
// An account inherits unset bounds directly from the root, not from intermediate accounts. So an owner cannot escape a
// bound by moving a directory.
//
// Protection blocks every way in which such a request could destroy snapshots or ghosts:
//
//	RemoveSnapshot, Forget                 are refused, but for the snapshot of a user's stage-out
//	a shorter schedule, bound or keep      is refused, and so is a new trash further in
//	snapshots that pose as scheduled       count as made by hand, and so push none out of the schedule
//	removing files to pass the bound       stops new snapshots of users, and removes none (keeper/snapshots.go)
//	removing the directory                 is refused, also in a Batch
//	moving it into a space that will end   is refused, like each move into another account
type policies struct {
	stored Policies // copied on write, both the map and each policy, so that readers may keep them
}

// Policies has the policies that are set, by account.
type Policies map[rfs.InodeID]*metapb.Policy

const (
	// defaultGrace is Policy.grace where no policy has one.
	defaultGrace = int64(24 * time.Hour)
	// longestFlushInterval bounds Policy.flush_interval, for which each new snapshot may wait.
	longestFlushInterval = time.Minute
)

// Of returns the effective policy of an account, including inherited values. The caller must not change it.
func (ps Policies) Of(account rfs.InodeID) *metapb.Policy {
	var none metapb.Policy
	own, root := cmp.Or(ps[account], &none), cmp.Or(ps[rfs.RootInode], &none)
	return &metapb.Policy{
		Interval: cmp.Or(own.Interval, root.Interval), Snapshots: cmp.Or(own.Snapshots, root.Snapshots),
		Held: cmp.Or(own.Held, root.Held), Grace: cmp.Or(own.Grace, root.Grace, new(defaultGrace)),
		UserSnapshots: root.UserSnapshots, FlushInterval: root.FlushInterval,
		Protect: own.Protect, NoWatch: own.NoWatch,
	}
}

// Policies returns the present policies. The caller may keep them, and must not change them.
func (s *Machine) Policies() Policies {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.policies.stored
}

func (ps *policies) load(r reader) error {
	ps.stored = Policies{}
	return r.loadAll(loader{kPolicy, func(k, v []byte) error {
		ps.stored[inoAt(k)] = new(metapb.Policy)
		return decodeMessage(v, ps.stored[inoAt(k)])
	}})
}

// isAdmins reports whether a command has come with a member's key, and not on behalf of a user.
func isAdmins(cmd *metapb.SubtreeCommand) bool { return cmd.GetCaller() == nil && !cmd.GetClient() }

func (s *Machine) setPolicy(t *Tx, dir *Inode, op *metapb.SetPolicy) *metapb.Response {
	old, p := s.policies.stored[dir.Inode], new(metapb.Policy)
	if !op.GetAnew() {
		proto.Merge(p, old)
	}
	proto.Merge(p, op.GetPolicy())
	if no := cmp.Or(noAccount(dir), badPolicy(dir.Inode, p)); no != nil {
		return no
	}
	if p.GetNoWatch() && !old.GetNoWatch() {
		s.streams.end(t, dir.Inode)
	}
	s.policies.put(t, dir.Inode, p)
	return &metapb.Response{}
}

func badPolicy(account rfs.InodeID, p *metapb.Policy) *metapb.Response {
	switch flush := time.Duration(p.GetFlushInterval()); {
	case account != rfs.RootInode && (p.UserSnapshots != nil || p.FlushInterval != nil):
		return metapb.Refuse(wire.StatusInvalid, "--max-user-snapshots and --flush-interval are for the whole cluster: set them at /")
	case flush < 0 || flush > longestFlushInterval:
		return metapb.Refuse(wire.StatusInvalid, "a flush interval of %v: want 0 to %v", flush, longestFlushInterval)
	case p.GetSnapshots() > maxSnapshots:
		return metapb.Refuse(wire.StatusInvalid, "%d snapshots of an account: want up to %d", p.GetSnapshots(), maxSnapshots)
	case p.GetHeld() < 0:
		return metapb.Refuse(wire.StatusInvalid, "snapshots that hold %d bytes: want 0 (no bound) or more", p.GetHeld())
	}
	return cmp.Or(badTime(p.GetInterval()), badTime(p.GetGrace()))
}

// put replaces the policy of an account. A nil or empty policy deletes it.
func (ps *policies) put(t *Tx, account rfs.InodeID, p *metapb.Policy) {
	if p == nil && ps.stored[account] == nil {
		return
	}
	ps.stored, t.effects.Queued = maps.Clone(ps.stored), true
	t.noteWay(account)
	if k := keyOf(t.half, kPolicy).ino(account); proto.Size(p) == 0 {
		delete(ps.stored, account)
		t.del(k)
	} else {
		ps.stored[account] = p
		t.setMessage(k, p)
	}
}

func (ps *policies) protects(account rfs.InodeID) bool { return ps.stored[account].GetProtect() }

// Protects reports whether a trash is protected. bin may be nil.
func (ps Policies) Protects(bin *metapb.Trash) bool {
	return bin.GetProtected() || ps[rfs.InodeID(bin.GetAccount())].GetProtect()
}

// adminsOnly returns a refusal if only an admin may run the command in this directory. Forget is checked separately
// for each ghost.
func (s *Machine) adminsOnly(t *Tx, dir *Inode, cmd *metapb.SubtreeCommand) *metapb.Response {
	protected := s.policies.protects(dir.Inode)
	switch cmd.GetOp().(type) {
	case *metapb.SubtreeCommand_SetPolicy, *metapb.SubtreeCommand_SpareSnapshot:
		return metapb.Refuse(wire.StatusPermission, "only an admin with a member's cluster key sets a policy")
	case *metapb.SubtreeCommand_RemoveSnapshot, *metapb.SubtreeCommand_SnapshotRule:
		if protected && !isTemporary(named(s.catalog.sets[dir.Inode], cmd.GetRemoveSnapshot().GetName())) {
			return isProtected("removes its snapshots or changes their settings")
		}
	case *metapb.SubtreeCommand_SetTrash:
		if protected || s.policies.stored.Protects(s.trash.around(t, dir.Inode, 0)) {
			return isProtected("sets its trash")
		}
	}
	return nil
}

// StageOutPrefix begins the name of a snapshot that exists only while `rfs job stage-out` copies from it.
const StageOutPrefix = "stage-out-"

// isTemporary reports whether a snapshot is a user's snapshot for a stage-out, which protection does not cover.
// Snapshots cannot be renamed, so only a snapshot's creator can opt out of protection this way.
func isTemporary(s *metapb.Snapshot) bool {
	return strings.HasPrefix(string(s.GetName()), StageOutPrefix) && s.User != nil
}

func isProtected(action string) *metapb.Response {
	return metapb.Refuse(wire.StatusPermission, "it is protected: only an admin with a member's cluster key %s", action)
}

// mayEnd refuses the removal of a protected directory, or of its quota.
func (ps *policies) mayEnd(dir rfs.InodeID) *metapb.Response {
	if !ps.protects(dir) {
		return nil
	}
	return stillProtected()
}

func stillProtected() *metapb.Response {
	return metapb.Refuse(wire.StatusPermission, "it is protected: an admin ends that first (rfs policy set DIR --protect=false)")
}

// mayMove refuses to move a directory into another account if it is protected, or lies above a protected one. It also
// refuses a directory below a protected one, which would take its ghosts along. mv(1) then copies that directory,
// unless it has a quota. A directory in another Raft group may be protected, too, and so stays in its account.
func (ps *policies) mayMove(t *Tx, n, from, to *Inode, several bool) *metapb.Response {
	if len(ps.stored) == 0 && !several || !n.IsDir() || from.Account == to.Account {
		return nil
	}
	for account, p := range ps.stored {
		if p.GetProtect() && t.lineage.pathOf(t, account).isWithin(n.Inode) {
			return ps.mayEnd(account)
		}
	}
	for at := t.lineage.pathOf(t, from.Inode); at != nil; at = at.up {
		switch {
		case !ps.protects(at.dir) && !at.from.GetProtected():
		case n.Account == n.Inode:
			return stillProtected()
		default:
			return metapb.Refuse(wire.StatusCrossDevice, "directory %v is in a protected account, and the new place has another quota: copy it", n.Inode)
		}
	}
	if several && n.Account == n.Inode && t.hasBorders(n) {
		return metapb.Refuse(wire.StatusCrossDevice, "directory %v reaches into another metadata group, and the new place has another quota: copy it", n.Inode)
	}
	return nil
}
