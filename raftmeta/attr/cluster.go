package attr

import (
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Statfs is the space of the cluster. Usable, Free and Avail do not count the parity of the first pool.
type Statfs struct {
	Capacity, Used int64 // raw bytes on the targets
	Usable, Free   int64 // bytes of file data, if stored in the first pool
	Avail          int64 // the part of Free that can be written before a target is full
	Inodes         uint64
}

// TargetReport is what a daemon says of a target in a heartbeat.
type TargetReport struct {
	Target         rfs.TargetID
	Capacity, Used int64
	// Failed says that the target cannot serve, and Detail why. The leader declares it down at once.
	Failed bool
	Detail string
	// Clock is the highest clock value of any tag that the target has found on its disk or stored since.
	Clock uint64
	// Starved says that a write has waited for HeartbeatReply.Freeing since the last report.
	Starved bool
	// Waits says which users' requests have lately waited at the target. Only rfs's own packages can decode it.
	Waits string
	// Pace is the work that the target's disk has lately done for requests: accesses plus MiB, a second.
	Pace uint32
	// Proof shows that the target is not a copy, or an earlier state of itself. Only rfs's own packages can decode it.
	Proof string
}

// HeartbeatReply is the answer to a daemon's heartbeat.
type HeartbeatReply struct {
	MapEpoch rfs.Epoch
	// Ended lists the sessions that ended since the cursor in the request, which is the Cursor of an earlier reply.
	// Cursor 0 asks for all that the service remembers. The daemon refuses the PREPAREs of these sessions.
	Ended  []rfs.SessionID
	Cursor uint32
	// EndedBelow, if it is not 0, replaces the daemon's set of ended sessions: all sessions with lower numbers have
	// ended, except those in Open, which is sorted in ascending order. The service sends it when a daemon has missed
	// too many ended sessions to list.
	EndedBelow rfs.SessionID
	Open       []rfs.SessionID
	// Lease is how long the daemon may serve after it sent the heartbeat.
	Lease time.Duration
	// Down are targets of the node that are down in the map, or not in it.
	// RegisterTarget brings them back.
	Down []rfs.TargetID
	// Freeing says that the trash is about to free space, so a write that finds the target full should wait.
	Freeing bool
	// Verdicts answer the reports' proofs. Only rfs's own packages can decode them.
	Verdicts string
}

// PoolSpec is what CreatePool makes. Zero fields take the defaults.
type PoolSpec struct {
	Name   string
	Scheme placement.Scheme
	Slots  int // default placement.DefaultSlots
	Unit   uint32
	Cell   uint32
}

// SessionInfo is a session, that is, a mount or a command that moves files.
type SessionInfo struct {
	ID   rfs.SessionID `json:"id"`
	Name string        `json:"name"`           // chosen by the client; host:process by default
	Addr string        `json:"addr,omitempty"` // the last address seen by the leader, if any
	// Silent is the time since the leader last heard from the client.
	Silent  time.Duration `json:"silent_ns"`
	Files   int           `json:"files"`   // open files
	Writing int           `json:"writing"` // files open for writing
	Dirs    int           `json:"dirs"`    // delegated directories
	Locks   int           `json:"locks"`   // locked files
	// Partial says that a further group has not answered, so that these four numbers may be too low.
	Partial bool `json:"partial,omitempty"`
	// Version is the client's release and commit. It is empty if the client or the leader is older than release 0.5.
	Version string `json:"version,omitempty"`
	// Key is the name of the client's node key. It is empty for other keys, and while Addr is.
	Key string `json:"key,omitempty"`
}

// Member is a replica of the metadata service.
type Member struct {
	ID      uint64         `json:"id"`
	Addr    transport.Addr `json:"addr"`
	Learner bool           `json:"learner,omitempty"`
}

// InitIndex and InitTerm are where the log of a new cluster begins: as if it had
// received a snapshot of that index.
const (
	InitIndex = 1
	InitTerm  = 1
)

// ReplicaStatus is what a replica says of itself.
type ReplicaStatus struct {
	Addr       transport.Addr `json:"addr"` // the address at which it was queried
	Cluster    rfs.UUID       `json:"cluster"`
	ID         uint64         `json:"id"`
	Role       string         `json:"role"` // uninitialized, follower, learner, candidate, leader, removed
	Leader     uint64         `json:"leader"`
	Term       uint64         `json:"term"`
	Commit     uint64         `json:"commit"`
	Applied    uint64         `json:"applied"`
	First      uint64         `json:"first"` // first index in the log
	Last       uint64         `json:"last"`
	Members    []Member       `json:"members"`
	Progress   []Progress     `json:"progress,omitempty"` // as the leader sees the others
	MapEpoch   rfs.Epoch      `json:"map_epoch"`
	Sessions   uint64         `json:"sessions"`
	Inodes     uint64         `json:"inodes"`
	PurgeQueue uint64         `json:"purge_queue"`     // inodes and ranges of them that await deletion
	Made       int64          `json:"made"`            // when the cluster was made, ns since 1970
	Wrong      []string       `json:"wrong,omitempty"` // problems of the replica, each with its remedy
	Rebuild    Rebuild        `json:"-"`               // of lost targets, as the leader sees it
	Balance    Balance        `json:"-"`               // of the other targets, as the leader sees it
	Err        error          `json:"-"`               // why it did not answer
	Error      string         `json:"error,omitempty"`
	// Faults has a stable name for each entry of Wrong, the same in all releases. Older replicas send none.
	Faults []Fault `json:"faults,omitempty"`
	// Skew is how far the replica's clock is ahead of the caller's. The round-trip time limits its precision.
	Skew time.Duration `json:"skew_ns,omitempty"`
	// HoldUps are the clients that others wait for, as the leader sees it.
	HoldUps []HoldUp `json:"hold_ups,omitempty"`
	// EndingJobs are the job spaces that expire soonest, within the next day. Only the leader reports them.
	EndingJobs []JobSpace `json:"ending_jobs,omitempty"`
	// FullQuotas are the fullest quotas that are at least 90% used. Only the leader reports them.
	FullQuotas []Account `json:"-"`
	// Census counts the damaged files of the group. Only the leader reports it, and only after a loss.
	Census *metapb.Census `json:"-"`
	// Load is the log entries a second, averaged over about 30 s. Only the leader reports it.
	Load uint32 `json:"load,omitempty"`
	// Ways are the byte counts for each access path. Only the leader reports them, and older releases send none.
	Ways []Way `json:"-"`
	// Waits and TargetWaits are like TargetReport.Waits: for this replica, and on the leader for all targets.
	Waits, TargetWaits []byte `json:"-"`
	// Lags are the slow links and disks that the leader knows of, for package health.
	Lags []byte `json:"-"`
	// Flushes says how long the last syncs of its log took, in ns. Older releases send none.
	Flushes []int64 `json:"-"`
}

// HoldUp is a client that has not given back files or directories that other clients wait for.
type HoldUp struct {
	Session rfs.SessionID `json:"session"`
	Client  string        `json:"client"`    // HOST:PROCESS
	Inode   rfs.InodeID   `json:"inode"`     // the file or directory that was recalled first
	Waited  time.Duration `json:"waited_ns"` // time since that recall
	Recalls int           `json:"recalls"`   // number of overdue recalls
}

// Fault names a problem of a replica for programs.
type Fault string

const (
	FaultLost     Fault = "lost"       // it has lost its store
	FaultRemoved  Fault = "removed"    // the cluster has removed it
	FaultStopped  Fault = "stopped"    // its store cannot be written
	FaultDamaged  Fault = "damaged"    // its store has bad bytes
	FaultDiverged Fault = "diverged"   // its log or state differs from the others'
	FaultClock    Fault = "clock"      // the clock of truncations runs ahead
	FaultSpace    Fault = "disk_space" // the disk of meta.dir is nearly full

	FaultUnreachable Fault = "unreachable" // it leads, and some hosts reach only its followers
	FaultGaveWay     Fault = "gave_way"    // it has lately handed the leadership over for that reason
)

// TakesPart reports whether the replica has answered, and is a working member of its group.
func (s *ReplicaStatus) TakesPart() bool {
	return s.Err == nil && s.ID != 0 && s.Role != "stopped" && s.Role != "removed"
}

// Lag is how many committed entries the replica has not applied.
func (s *ReplicaStatus) Lag() uint64 { return s.Commit - min(s.Commit, s.Applied) }

// Progress is the leader's view of how far a replica's log has been replicated.
type Progress struct {
	ID     uint64 `json:"id"`
	Match  uint64 `json:"match"`
	State  string `json:"state"`
	Active bool   `json:"active"`
	// Refuses is why the replica does not participate although it is reachable, for example that it has lost its
	// store.
	Refuses string `json:"refuses,omitempty"`
}
