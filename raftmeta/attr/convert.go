package attr

import (
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Conversions between the types of this package and the messages of metapb.

func TagToPB(t rfs.Tag) *metapb.Tag {
	if t.IsZero() {
		return nil
	}
	return &metapb.Tag{Hlc: t.HLC, Session: uint32(t.Session), Seq: t.Seq}
}

func TagFromPB(t *metapb.Tag) rfs.Tag {
	return rfs.Tag{HLC: t.GetHlc(), Session: rfs.SessionID(t.GetSession()), Seq: t.GetSeq()}
}

func layoutToPB(l rfs.Layout) *metapb.Layout {
	if l == (rfs.Layout{}) {
		return nil
	}
	return &metapb.Layout{Pool: uint32(l.Pool), Start: uint32(l.Start), K: uint32(l.K), M: uint32(l.M), Unit: l.Unit, Cell: l.Cell}
}

func layoutFromPB(l *metapb.Layout) rfs.Layout {
	return rfs.Layout{
		Pool: rfs.PoolID(l.GetPool()), Start: rfs.SlotID(l.GetStart()),
		K: uint8(l.GetK()), M: uint8(l.GetM()), Unit: l.GetUnit(), Cell: l.GetCell(),
	}
}

// ToPB returns attributes as a message.
func ToPB(a *Attr) *metapb.Attr {
	p := &metapb.Attr{
		Inode: uint64(a.Inode), Mode: a.Mode, Nlink: a.Nlink, Uid: a.UID, Gid: a.GID, Rdev: a.Rdev,
		Size: a.Size, Atime: a.Atime, Mtime: a.Mtime, Ctime: a.Ctime, Btime: a.Btime,
		Parent: uint64(a.Parent), Layout: layoutToPB(a.Layout), Change: a.Change, Writers: a.Writers, Acl: a.ACL, Holes: a.Holes, Account: uint64(a.Account),
		Outer: uint64(a.Outer),
	}
	if a.Place != (Place{}) {
		p.Place = placeToPB(&a.Place)
	}
	if f := a.Filled; f != (Filled{}) {
		p.Filled = &metapb.Filled{End: f.End, Last: f.Last, Doubt: f.Doubt, Gaps: f.Gaps, Unsure: f.Unsure}
	}
	if a.Shared != (Shared{}) {
		p.Shared = SharedToPB(a.Shared)
	}
	for _, t := range a.Trims {
		p.Trims = append(p.Trims, &metapb.Trim{Size: t.Size, Tag: TagToPB(t.Tag), Swept: t.Swept})
	}
	return p
}

// FromPB returns the attributes in a message.
func FromPB(p *metapb.Attr) Attr {
	a := Attr{
		Inode: rfs.InodeID(p.GetInode()), Mode: p.GetMode(), Nlink: p.GetNlink(), UID: p.GetUid(), GID: p.GetGid(), Rdev: p.GetRdev(),
		Size: p.GetSize(), Atime: p.GetAtime(), Mtime: p.GetMtime(), Ctime: p.GetCtime(), Btime: p.GetBtime(),
		Parent: rfs.InodeID(p.GetParent()), Layout: layoutFromPB(p.GetLayout()), Change: p.GetChange(), Writers: p.GetWriters(), ACL: p.GetAcl(), Plain: p.GetPlain(), Holes: p.GetHoles(), Account: rfs.InodeID(p.GetAccount()),
		Place: placeFromPB(p.GetPlace()), Filled: filledFromPB(p.GetFilled()), Overwritable: p.GetOverwritable(), Shrunk: p.GetShrunk(), Shared: SharedFromPB(p.GetShared()), Content: p.GetContent(),
		Outer: rfs.InodeID(p.GetOuter()),
	}
	for _, t := range p.GetTrims() {
		a.Trims = append(a.Trims, Trim{Size: t.GetSize(), Tag: TagFromPB(t.GetTag()), Swept: t.GetSwept()})
	}
	return a
}

// BirthToPB returns nil for the zero value, which clusters of all versions understand.
func BirthToPB(b Birth) *metapb.Birth {
	if b == (Birth{}) {
		return nil
	}
	p := &metapb.Birth{Spread: b.Spread}
	if b.InGroup {
		p.Group = &b.Group
	}
	return p
}

func CommitToPB(ino rfs.InodeID, c *CommitSpec) *metapb.Commit {
	if c == nil {
		return nil
	}
	p := &metapb.Commit{Inode: uint64(ino), Size: c.Size, Exact: c.Exact, Mtime: c.Mtime, Forward: c.Forward, Atime: c.Atime, Clock: c.Clock, Place: placeToPB(c.Place), Gaps: c.Gaps, Unsent: c.Unsent}
	p.Unsynced = uint32(c.Unsynced)
	if c.Written != nil { // copies, because the command may be sent after the caller has changed c
		p.Written = new(*c.Written)
	}
	if c.Stripes != nil {
		p.Stripes = new(*c.Stripes)
	}
	if c.Run != (Run{}) {
		p.Run = &metapb.Run{From: c.Run.From, To: c.Run.To, Last: c.Run.Last}
	}
	return p
}

func filledFromPB(p *metapb.Filled) Filled {
	return Filled{End: p.GetEnd(), Last: p.GetLast(), Unsure: p.GetUnsure(), Doubt: p.GetDoubt(), Gaps: p.GetGaps()}
}

func LockToPB(l LockSpec) *metapb.LockSpec {
	return &metapb.LockSpec{
		Owner: l.Owner, Flock: l.Flock, Type: uint32(l.Type), Start: l.Start, End: l.End, Pid: l.PID, Session: uint32(l.Session),
	}
}

func LockFromPB(p *metapb.LockSpec) LockSpec {
	return LockSpec{
		Owner: p.GetOwner(), Flock: p.GetFlock(), Type: LockType(p.GetType()), Start: p.GetStart(), End: p.GetEnd(),
		PID: p.GetPid(), Session: rfs.SessionID(p.GetSession()),
	}
}

func AddrToPB(a transport.Addr) *metapb.Addr {
	return &metapb.Addr{Network: a.Network, Address: a.Address, Local: a.Local, HostId: a.HostID}
}

func AddrFromPB(p *metapb.Addr) transport.Addr {
	return transport.Addr{Network: p.GetNetwork(), Address: p.GetAddress(), Local: p.GetLocal(), HostID: p.GetHostId()}
}

// UUIDFrom returns the UUID in a field of a message; zero, if there is none.
func UUIDFrom(b []byte) (u rfs.UUID) {
	copy(u[:], b)
	return u
}

func NodeToPB(n placement.Node) *metapb.RegisterNode {
	return &metapb.RegisterNode{Id: n.ID[:], Name: n.Name, Domain: n.Domain, Addr: AddrToPB(n.Addr)}
}

func NodeFromPB(p *metapb.RegisterNode) placement.Node {
	return placement.Node{ID: UUIDFrom(p.GetId()), Name: p.GetName(), Domain: p.GetDomain(), Addr: AddrFromPB(p.GetAddr())}
}

func MembersToPB(ms []Member) (out []*metapb.Member) {
	for _, m := range ms {
		out = append(out, &metapb.Member{Id: m.ID, Addr: AddrToPB(m.Addr), Learner: m.Learner})
	}
	return out
}

func MembersFromPB(ms []*metapb.Member) (out []Member) {
	for _, m := range ms {
		out = append(out, Member{ID: m.GetId(), Addr: AddrFromPB(m.GetAddr()), Learner: m.GetLearner()})
	}
	return out
}

func ReplicaFromPB(p *metapb.ReplicaStatus) ReplicaStatus {
	s := ReplicaStatus{
		Cluster: UUIDFrom(p.GetCluster()), ID: p.GetId(), Role: p.GetRole(), Leader: p.GetLeader(), Term: p.GetTerm(),
		Commit: p.GetCommit(), Applied: p.GetApplied(), First: p.GetFirst(), Last: p.GetLast(),
		Members: MembersFromPB(p.GetMembers()), MapEpoch: rfs.Epoch(p.GetMapEpoch()), Sessions: p.GetSessions(),
		Inodes: p.GetInodes(), PurgeQueue: p.GetPurgeQueue(), Made: p.GetMade(), Wrong: p.GetWrong(),
		Rebuild: RebuildFromPB(p.GetRebuild()), Balance: BalanceFromPB(p.GetBalance()),
		Waits: p.GetWaits(), TargetWaits: p.GetTargetWaits(), Load: p.GetLoad(), Lags: p.GetLags(), Flushes: p.GetFlushes(),
	}
	for _, f := range p.GetFaults() {
		s.Faults = append(s.Faults, Fault(f))
	}
	for _, h := range p.GetHoldUps() {
		s.HoldUps = append(s.HoldUps, HoldUp{Session: rfs.SessionID(h.GetSession()), Client: h.GetClient(), Inode: rfs.InodeID(h.GetInode()),
			Waited: time.Duration(h.GetWaited()), Recalls: int(h.GetRecalls())})
	}
	for _, x := range p.GetEndingJobs() {
		s.EndingJobs = append(s.EndingJobs, JobFromPB(x))
	}
	for _, x := range p.GetFullQuotas() {
		s.FullQuotas = append(s.FullQuotas, AccountFromPB(x))
	}
	s.Census = p.GetCensus()
	for _, x := range p.GetWays() {
		s.Ways = append(s.Ways, Way{Name: x.GetName(), Read: x.GetRead(), Written: x.GetWritten()})
	}
	for _, x := range p.GetProgress() {
		s.Progress = append(s.Progress, Progress{ID: x.GetId(), Match: x.GetMatch(), State: x.GetState(), Active: x.GetActive(), Refuses: x.GetRefuses()})
	}
	return s
}

// SameAddr reports whether two addresses reach the same listener.
func SameAddr(a, b transport.Addr) bool { return a.Network == b.Network && a.Address == b.Address }
