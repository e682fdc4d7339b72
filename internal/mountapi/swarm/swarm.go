// Package swarm defines the messages that `rfs job broadcast` and the mounts of a job exchange during a broadcast. A
// swarm is the set of mounts that take part, and each of them is a member.
//
//	command --- Role, once --------> member       which peers it pulls from, and where the tracker is
//	Judge <---- Status, regularly -- member       its progress, and its complaints about peers
//
// Roles and statuses travel as JSON over the control channel, between programs of different releases, so their fields
// keep their names. Package mount/internal/broadcast/member explains how the members exchange the bytes.
package swarm

import (
	"math/rand/v2"
	"time"

	"rfs"
)

const (
	// Silence is the time after which a node that does not answer counts as dead.
	Silence = 5 * time.Second
	// maxPeers is how many peers a member knows. It pulls from a quarter of them, and the others replace those that
	// fail.
	maxPeers = 32
)

// A Peer is a member as others know it.
type Peer struct {
	Node int // its index among the nodes
	Addr string
}

// A Role says what a member does in its swarm.
type Role struct {
	Node    int
	Peers   []Peer // to pull from, in the order of preference; see Neighbours
	Tracker string // the leader's address
	Spent   int64  // the bytes that earlier rounds have read from the targets
}

// Neighbours returns the peers of the i-th member. All members use the same offsets into the list, so each serves as
// many peers as it pulls from. The first offset is 1, which connects all members. The others are random, so that a
// bundle needs few hops.
func Neighbours(all []Peer, i int) (peers []Peer) {
	n := len(all)
	if n < 2 {
		return nil
	}
	peers = append(peers, all[(i+1)%n])
	for _, d := range rand.New(rand.NewPCG(uint64(n), 0)).Perm(n - 2)[:min(n-2, maxPeers-1)] {
		peers = append(peers, all[(i+2+d)%n])
	}
	return peers
}

// Status is a member's progress report. The counts are in bytes.
type Status struct {
	Plan *Summary `json:",omitempty"` // set only by the leader, once it has listed the files

	Cached int64 // the bytes of the plan that are in the cache
	Found  int64 // the part of Cached that was there before the broadcast
	Read   int64 // the bytes read from the targets

	Busy       bool                   `json:",omitempty"` // it waits for the cluster
	Done       bool                   `json:",omitempty"` // it has all bundles
	Err        string                 `json:",omitempty"` // why it has given up
	Skipped    string                 `json:",omitempty"` // why it has left a piece out of a table
	Missed     map[rfs.InodeID]string `json:",omitempty"` // like Skipped, per file, for the first files affected
	Complaints []Complaint            `json:",omitempty"`
}

// A Summary describes the plan of a broadcast: the files that the leader has listed.
type Summary struct {
	Files int
	Bytes int64
	Cost  int64 // the cache space that the files need

	Unreadable int    // paths left out of the plan because the user may not read them
	Example    string // the first of them
}

// A Complaint names a peer and its fault.
type Complaint struct {
	Node  int
	Fault Fault
}

// A Fault is a kind of misbehaviour that a member has seen in a peer.
type Fault string

// The faults.
const (
	Lies   Fault = "wrong bytes"
	Slow   Fault = "slow"
	Silent Fault = "silent"
)
