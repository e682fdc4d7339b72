// Package load owns what the worker of one node does for rfs-bench cluster: it finds the directories and the cluster,
// and runs the ranks of a phase.
//
// The orders of a run come in this sequence:
//
//	Join, Make, Enter, Describe, Connect   first
//	Dial                                   before the phases of a transport or rail
//	Prepare, Go, (Go,) Collect             for each phase; the first Go waits until all have answered Prepare
//	Mount, Describe                        last, when the mounts have reached all servers
//
// In each measured directory a run has these files:
//
//	rfs-bench-ID/                      the run
//	  n3/                              of node 3, which looks it up and changes it
//	  ior-easy.1/17/                   the files of rank 17 in the first set; those of a shared set are all in 0/
package load

import (
	"time"

	"rfs"
)

// An Order has one field set. The comments name the type of the answer.
type Order struct {
	Join     *Join    `json:",omitempty"` // Host
	Make     bool     `json:",omitempty"` // the first node makes the run's directories
	Enter    bool     `json:",omitempty"` // all make their own inside
	Describe bool     `json:",omitempty"` // Cluster, from the first node
	Space    bool     `json:",omitempty"` // []FileSystem, from the first node
	Connect  *Cluster `json:",omitempty"` // Links
	Dial     *Way     `json:",omitempty"`
	Prepare  *Phase   `json:",omitempty"`
	Go       *Lap     `json:",omitempty"` // Done
	Collect  bool     `json:",omitempty"` // Sample
	Mount    bool     `json:",omitempty"` // control.Links of the first directory; zeros if its mount does not tell
}

// Join tells a worker about its run.
type Join struct {
	Version string
	Nodes   []string
	Name    string   // of the run's directories
	Dirs    []string // that are measured; {node} stands for the node's name
	Config  string   // of the client; "": that of the node
}

// A Host is the machine of a worker.
type Host struct {
	CPUs        int
	Boot        string // nodes with the same share a machine
	FileSystems []FileSystem
}

// A FileSystem is that of a measured directory.
type FileSystem struct {
	Type  string
	Bytes int64 // free
	Files int64 // free; -1: it does not tell
}

// A Cluster is the part of an rfs cluster that has the files of the first directory.
type Cluster struct {
	Why     string // it cannot be measured; then the rest is empty
	Pool    string
	K, M    int
	Servers []string
	Targets []Target // that are up
	Down    []string // the names of all targets that are not, of any pool
}

// A Target is a disk of a Cluster.
type Target struct {
	ID     rfs.TargetID
	Name   string
	Server int
	Since  rfs.Epoch // it last came up
}

// Links are the connections of a node to the servers.
type Links struct {
	Carriers []string // by server
	WhyTCP   []string // by server
	Rails    []string // their devices, if there are several
	Speed    float64  // of a rail, in bytes a second; 0: unknown
}

// A Way is a choice of the connections to the servers. The zero value is the node's configuration.
type Way struct {
	TCP  bool
	Rail *int
}

// Kind is what the ranks of a phase do in each step.
type Kind string

// Kinds of phases.
const (
	Copy     Kind = "copy"     // copy a row of a stripe from memory
	Checksum Kind = "checksum" // and take its checksums
	Encode   Kind = "encode"   // and compute its parity

	Send      Kind = "send"    // 1 MiB to a server
	Receive   Kind = "receive" // 1 MiB from a server
	RoundTrip Kind = "round trip"
	Disk      Kind = "disk"
	Lookup    Kind = "lookup"
	Command   Kind = "command"

	Write  Kind = "write"  // a record of a file
	Read   Kind = "read"   // a record of a file of another node
	Random Kind = "random" // 4 KiB of it
	Create Kind = "create" // a file with its bytes
	Stat   Kind = "stat"
	Load   Kind = "load" // read a whole file
	Unlink Kind = "unlink"
	Find   Kind = "find"
	Epoch  Kind = "epoch" // load the files of other nodes at random
	Tree   Kind = "tree"  // make the modules of a Python environment
	Import Kind = "import"
	Remove Kind = "remove" // the whole set
)

// A Phase is what all ranks do between two barriers.
type Phase struct {
	Kind  Kind
	Nodes int   // the first so many take part
	Ranks int   // on each
	Steps int64 // of a rank, at most

	K, M     int   `json:",omitempty"` // of Encode
	Partners []int `json:",omitempty"` // the one server of each node, or -1; nil: all servers
	Targets  []int `json:",omitempty"` // of Disk
	Set      Set
	Flush    bool // Create and Tree end when the servers have the files
}

// A Set is the files of a job.
type Set struct {
	Dir      int
	Name     string
	Shared   bool  // one file or directory for all ranks
	Size     int64 // of a record or a small file
	Header   int64 // bytes before the first record; such a file gets its name when it is whole
	Transfer int64 // the longest read or write of a small file
	Count    int64 // records or files that each rank has made
	Check    bool  // readers compare the bytes
}

// A Lap lets the ranks run.
type Lap struct {
	Steps     int64         // after which a rank finishes; 0: those of the phase
	Stonewall time.Duration // after which it stops; 0: never
	WearOut   bool          // a rank that stops waits for another lap, and does not finish
}

// Done is how far the ranks of a node are after a lap.
type Done struct {
	Steps      int64 // of the fastest
	Waiting    bool  // some have not finished
	Ops, Bytes int64
	Time       time.Duration // of the lap
}

// Tick is the time between two values of a Timeline.
const Tick = 100 * time.Millisecond

// A Sample is what a node has measured in a phase.
type Sample struct {
	Latencies    []byte     // of the steps in ns: an encoded HdrHistogram
	Timeline     [][2]int64 // operations and bytes of each Tick
	CPU, NodeCPU time.Duration
	Disks        []DiskSample
}

// A DiskSample is the sum of the probes of a target.
type DiskSample struct {
	Target      int
	Bytes       int64
	Write, Read time.Duration
	Error       string
}
