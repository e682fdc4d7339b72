package handover

import (
	"errors"
	"time"

	"rfs"
)

// An Upgrade asks a mount to start a successor. The mount sends an Answer when that serves, or has failed.
type Upgrade struct {
	Program string // an absolute path
	IfOther bool   // the mount does nothing if it runs this very file
	Secret  string // see SecretOf
}

// An Offer begins a handover.
type Offer struct {
	Cluster rfs.UUID
	Root    rfs.InodeID
	Device  uint64 // st_dev of the mount
	End     FD     // the socket on which `rfs umount` waits
	StandIn FD     // the socket to the process that was started in the foreground
}

// An Answer accepts a message, unless it has an Error.
type Answer struct {
	Error string

	// The answer to an Offer has the successor's release, and lets the predecessor end its session.
	Version string
	Session rfs.SessionID
	Nonce   uint64

	// The answer to an Upgrade has Version and these.
	Point  string
	Former string // the predecessor's release
	PID    int
	Pause  time.Duration
}

// Requests are those that the predecessor has read and not answered, with the bytes of linux/fuse.h.
type Requests struct{ All [][]byte }

// State is all that the kernel and its programs expect a mount to remember.
type State struct {
	Device     Device
	Client     Client
	Files      []File // in the order of Client.Opens
	Pages      []Pages
	Sizes      []Size
	Shelves    []Shelf
	KnownDirs  []KnownDir
	RootListed bool
	Removed    map[uint64]Attr // by node id
	JobsDir    rfs.InodeID
	Spaces     map[string][]Looked // by job; "" has the inodes that were moved out
	Writers    []uint64            // hashes of an inode and a process that has written it
	Retries    map[uint32]uint64   // the threads that walk a path again, with the directory that they may have moved
	Found      []Found
	Moves      []Move
	Wishes     []Wish
	Rings      *Rings
	Losses     []Loss
	Unstored   []Loss // changes that a lost session has taken along. A death turns them into Losses; PID is a thread
}

// Device is the kernel's end of the mount.
type Device struct {
	FD     FD
	Number uint64 // st_dev
	Init   []byte // the kernel's INIT, with only those capabilities that the answer had
	// MaxWrite and MaxPages are from that answer.
	MaxWrite uint32
	MaxPages uint16
	OwnDir   string // the hidden directory in which the mount opens files
}

// Client is what the session holds for programs.
type Client struct {
	Session    rfs.SessionID
	Nonce      uint64
	Opens      []Open
	Locks      []Lock
	Unreported []rfs.InodeID // the next sync of these fails
	Unheard    bool          // the next change anywhere fails
	Pools      []PoolLosses  // for the cache on the node's disk
}

// PoolLosses says how often a pool has lost writes, and for how long the client has known that count.
type PoolLosses struct {
	Pool  rfs.PoolID
	Count uint64
	Age   time.Duration
}

// An Open is a handle of the client.
type Open struct {
	Inode  rfs.InodeID
	Flags  uint32  // client.OpenFlags
	Failed string  // the error of all its calls
	Owed   string  // the error of its next sync
	End    int64   // after a death, the file must reach this far
	Owners []Owner // who has taken locks through it
}

// An Owner holds locks.
type Owner struct {
	Number uint64
	Flock  bool
}

// A Lock is held from Start to End, inclusive.
type Lock struct {
	Inode      rfs.InodeID
	Owner      Owner
	Write      bool
	Start, End uint64
	PID        uint32
}

// A File is a handle of the kernel. The type file of package mount explains the fields.
type File struct {
	Handle                 uint64
	Access, Opener         uint32
	Since                  time.Time
	Direct, Syncs, NoFlush bool
	Flocked, Closing       bool
	MayRollBack, OldAtime  bool
	DoubtsSize             bool
	ToldShrink             uint64
	ToldSize               int64
	Lockers                []uint64
}

// Pages says what the kernel has of an open file. The type keptFile of package mount explains the fields.
type Pages struct {
	Inode                       rfs.InodeID
	Dropped                     bool // the predecessor has dropped them all
	Filled, Stored, Code, Paged bool
	Share                       int32
	LastOff, LastLen            int64
}

// A Size is what the kernel was told of a file. The type toldFile of package mount explains the fields.
type Size struct {
	Inode                  rfs.InodeID
	Size, Least            int64
	Access                 [3]uint32
	LastShrink             uint64
	Unsure, Behind, Shrunk bool
}

// A Shelf is a pipe with dropped pages of mappings, which a direct read may still fill.
type Shelf struct {
	Out, In FD
	Pages   []Page
}

// A Page lies at Pos in its pipe, and at Off in its file. The type page of package pinned explains the other fields.
type Page struct {
	Inode                    rfs.InodeID
	Off                      int64
	Pos                      int
	Was                      []byte
	Sure, Replaced, Buffered bool
	ClearedFrom, ClearedTo   int
}

// An Attr has the bytes of the kernel's struct fuse_attr.
type Attr []byte

// A KnownDir is a directory that the kernel has looked up.
type KnownDir struct {
	Nodes  []Node
	Listed bool
	Last   Attr
}

// A Node is one node id of a directory.
type Node struct {
	ID, Lookups, Parent uint64
	Sure, Dead          bool
}

// Looked is an inode with the kernel's lookup count.
type Looked struct {
	Inode   rfs.InodeID
	Lookups uint64
}

// Found is what a thread has found when it walked its path again. A regular file has no Attr, and is kept open.
type Found struct {
	Inode  rfs.InodeID
	Attr   Attr
	Target string
}

// A Move is a thread that copies files, since its rename has failed with EXDEV.
type Move struct {
	Thread uint32
	Copies []rfs.InodeID
	Failed string
}

// A Wish is the mkdir of a spread directory, which a thread has announced.
type Wish struct {
	Thread uint32
	Dir    rfs.InodeID
	Name   string
}

// A Loss is one error that is owed for a change that has died with an earlier process. The fields that are set say which
// call fails:
//
//	User, Job          the next change or sync by that user in that job
//	User, Job, PID     the same, by that process
//	User, Job, Inode   their next open of the inode, or look-up in it
//	Inode              its next sync
type Loss struct {
	Inode     rfs.InodeID
	User, Job uint32 // as in fair.Key
	PID       uint32
}

// Rings has the programs that bypass FUSE.
type Rings struct {
	Listener FD
	Programs []Program
}

// A Program is one connection to that socket.
type Program struct {
	Conn     FD
	UID, PID uint32
	Token    []byte
	LastID   uint32
	Regions  []Region
	Files    map[uint32]uint64 // the kernel's handles, by their numbers in this connection
}

// A Region is shared memory. That of a ring also has a Bell, Entries, and the number of requests that are Done.
type Region struct {
	ID            uint32
	Memory, Bell  FD
	Size, Entries int
	Done          uint32
}

// Text returns the form of an error in a message, which is empty for nil.
func Text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// Error is the inverse of Text.
func Error(text string) error {
	if text == "" {
		return nil
	}
	return errors.New(text)
}
