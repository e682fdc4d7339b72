// Package load implements the worker that rfs-bench cluster runs on each node. The worker finds the directories and
// the cluster, and runs the ranks of each phase.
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
	Enter    bool     `json:",omitempty"` // each node makes its own subdirectory in them
	Describe bool     `json:",omitempty"` // Cluster, from the first node
	Space    bool     `json:",omitempty"` // []FileSystem, from the first node
	Connect  *Cluster `json:",omitempty"` // Links
	Dial     *Way     `json:",omitempty"`
	Prepare  *Phase   `json:",omitempty"`
	Go       *Lap     `json:",omitempty"` // Done
	Collect  bool     `json:",omitempty"` // Sample
	Mount    bool     `json:",omitempty"` // control.Links of the first directory; zero if unavailable
}

// Join tells a worker about its run.
type Join struct {
	Version string
	Nodes   []string
	Name    string   // name of the run's directories
	Dirs    []string // the directories to measure; {node} stands for the node's name
	Config  string   // path of the client configuration; "": the node's default
}

// A Host is the machine of a worker.
type Host struct {
	CPUs        int
	Boot        string // boot ID; nodes with the same ID share a machine
	FileSystems []FileSystem
}

// A FileSystem describes the file system of a measured directory.
type FileSystem struct {
	Type  string
	Bytes int64 // free bytes
	Files int64 // free inodes; -1 if unknown
}

// A Cluster is the part of an rfs cluster that has the files of the first directory.
type Cluster struct {
	Why     string // why the cluster cannot be measured; if set, the other fields are empty
	Pool    string
	K, M    int
	Servers []string
	Targets []Target // the pool's targets that are up
	Down    []string // names of the targets that are not up, in any pool
}

// A Target is a disk of a Cluster.
type Target struct {
	ID     rfs.TargetID
	Name   string
	Server int
	Since  rfs.Epoch // the epoch in which it last came up
}

// Links are the connections of a node to the servers.
type Links struct {
	Carriers []string // by server
	WhyTCP   []string // by server
	Rails    []string // the devices of the rails, if there are several
	Speed    float64  // of a rail, in bytes a second; 0: unknown
}

// A Way selects the transport or rail for connections to the servers. The zero value follows the node's configuration.
type Way struct {
	TCP  bool
	Rail *int
}

// Kind is what the ranks of a phase do in each step.
type Kind string

// Kinds of phases.
const (
	Copy     Kind = "copy"     // copy a row of a stripe from memory
	Checksum Kind = "checksum" // like Copy, plus checksums
	Encode   Kind = "encode"   // like Checksum, plus parity

	Send      Kind = "send"    // 1 MiB to a server
	Receive   Kind = "receive" // 1 MiB from a server
	RoundTrip Kind = "round trip"
	Disk      Kind = "disk"
	Lookup    Kind = "lookup"
	Command   Kind = "command"

	Write  Kind = "write"  // write one record
	Read   Kind = "read"   // read one record that another node wrote
	Random Kind = "random" // read a random 4 KiB block of a file
	Create Kind = "create" // create a file and write its data
	Stat   Kind = "stat"
	Load   Kind = "load" // read a whole file
	Unlink Kind = "unlink"
	Find   Kind = "find"
	Epoch  Kind = "epoch" // load the files of other nodes at random
	Tree   Kind = "tree"  // make the modules of a Python environment
	Import Kind = "import"
	Remove Kind = "remove" // remove the whole set
)

// A Phase is what all ranks do between two barriers.
type Phase struct {
	Kind  Kind
	Nodes int   // number of nodes that take part, starting with the first
	Ranks int   // ranks per node
	Steps int64 // maximum number of steps per rank

	K, M     int   `json:",omitempty"` // numbers of data and parity shards in the memory phases
	Partners []int `json:",omitempty"` // the server paired with each node, or -1; nil: all servers
	Targets  []int `json:",omitempty"` // the targets that a Disk phase probes
	Set      Set
	Flush    bool // Create and Tree end when the servers have the files
}

// A Set is the files of a job.
type Set struct {
	Dir      int
	Name     string
	Shared   bool  // one file or directory for all ranks
	Size     int64 // of a record or a small file
	Header   int64 // bytes before the first record; if set, the file is renamed into place when complete
	Transfer int64 // the longest read or write of a small file
	Count    int64 // records or files that each rank has made
	Check    bool  // readers compare the bytes
}

// A Lap tells the ranks to run, and when to stop.
type Lap struct {
	Steps     int64         // a rank finishes after this many steps; 0: Phase.Steps
	Stonewall time.Duration // a rank stops after this time; 0: never
	WearOut   bool          // a rank stopped by the stonewall waits for another lap instead of finishing
}

// Done reports the progress of a node's ranks after a lap.
type Done struct {
	Steps      int64 // steps of the fastest rank
	Waiting    bool  // some ranks have not finished
	Ops, Bytes int64
	Time       time.Duration // of the lap
}

// Tick is the time between two values of a Timeline.
const Tick = 100 * time.Millisecond

// A Sample is what a node has measured in a phase.
type Sample struct {
	Latencies    []byte     // step latencies in ns, as an encoded HdrHistogram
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
