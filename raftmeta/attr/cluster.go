package attr

import (
	"time"

	"rfs"
	"rfs/placement"
	"rfs/transport"
)

// Statfs is the space of the cluster. Usable, Free and Avail do not count the parity of the first pool.
type Statfs struct {
	Capacity, Used int64 // of the targets, bytes
	Usable, Free   int64 // of file bytes in the first pool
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
	// Clock is the highest reading in a tag that the target has found on its disk or stored since.
	Clock uint64
	// Starved says that a write has waited for HeartbeatReply.Freeing since the last report.
	Starved bool
}

// HeartbeatReply is the answer to a daemon's heartbeat.
type HeartbeatReply struct {
	MapEpoch rfs.Epoch
	// Ended are the sessions that ended since the reply with this Cursor; cursor 0 stands for all that are kept. The
	// daemon refuses their PREPAREs.
	Ended  []rfs.SessionID
	Cursor uint32
	// EndedBelow, if it is not 0, replaces all that the daemon knew: the sessions with lower numbers have ended,
	// except those in Open, which is in ascending order. The service says so to a daemon that has missed more ends
	// than it lists.
	EndedBelow rfs.SessionID
	Open       []rfs.SessionID
	// Lease is how long the daemon may serve after it sent the heartbeat.
	Lease time.Duration
	// Down are targets of the node that are down in the map, or not in it.
	// RegisterTarget brings them back.
	Down []rfs.TargetID
	// Freeing says that the trash will give space back. A write that finds none is to wait.
	Freeing bool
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
	Name string        `json:"name"`           // its client's choice: by default host:process
	Addr string        `json:"addr,omitempty"` // where the leader heard from it last; empty if it has not yet
	// Silent is how long ago that was.
	Silent  time.Duration `json:"silent_ns"`
	Files   int           `json:"files"`   // that it has open
	Writing int           `json:"writing"` // of these, for writing
	Dirs    int           `json:"dirs"`    // that are delegated to it
	Locks   int           `json:"locks"`   // files that it has locked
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
	Addr       transport.Addr `json:"addr"` // as it was asked
	Cluster    rfs.UUID       `json:"cluster"`
	ID         uint64         `json:"id"`
	Role       string         `json:"role"` // uninitialized, follower, learner, candidate, leader, removed
	Leader     uint64         `json:"leader"`
	Term       uint64         `json:"term"`
	Commit     uint64         `json:"commit"`
	Applied    uint64         `json:"applied"`
	First      uint64         `json:"first"` // of the log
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
	// Faults has a name for each of Wrong, which does not change between releases. Older replicas send none.
	Faults []Fault `json:"faults,omitempty"`
	// Skew is how far the clock of the replica's host is ahead of the asker's, as far as the time of the call lets it
	// tell.
	Skew time.Duration `json:"skew_ns,omitempty"`
	// HoldUps are the clients that others wait for, as the leader sees it.
	HoldUps []HoldUp `json:"hold_ups,omitempty"`
	// EndingJobs are the spaces of jobs that end first, if that is within a day, as the leader sees it.
	EndingJobs []JobSpace `json:"ending_jobs,omitempty"`
	// FullQuotas are the quotas of which most is used, if that is 90% or more, as the leader sees it.
	FullQuotas []Account `json:"-"`
	// Ways come from the leader. Older ones send none.
	Ways []Way `json:"-"`
}

// HoldUp is a client that has not given back files or directories that other clients wait for.
type HoldUp struct {
	Session rfs.SessionID `json:"session"`
	Client  string        `json:"client"`    // HOST:PROCESS
	Inode   rfs.InodeID   `json:"inode"`     // the file or directory that was recalled first
	Waited  time.Duration `json:"waited_ns"` // since then
	Recalls int           `json:"recalls"`   // how many files and directories
}

// Fault names a problem of a replica for programs.
type Fault string

const (
	FaultLost    Fault = "lost"       // it has lost its store
	FaultRemoved Fault = "removed"    // the cluster has removed it
	FaultStopped Fault = "stopped"    // its store cannot be written
	FaultClock   Fault = "clock"      // the clock of truncations runs ahead
	FaultSpace   Fault = "disk_space" // the disk of meta.dir is nearly full
)

// Lag is how many committed entries the replica has not applied.
func (s *ReplicaStatus) Lag() uint64 { return s.Commit - min(s.Commit, s.Applied) }

// Progress is how far a replica's log is.
type Progress struct {
	ID     uint64 `json:"id"`
	Match  uint64 `json:"match"`
	State  string `json:"state"`
	Active bool   `json:"active"`
	// Refuses is why the replica takes no part, though it answers: it has lost its store, for example.
	Refuses string `json:"refuses,omitempty"`
}
