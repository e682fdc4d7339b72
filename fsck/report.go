package fsck

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"rfs"
	"rfs/raftmeta/attr"
)

// A Kind is a kind of damage.
type Kind string

const (
	// NoInode is a name whose inode does not exist.
	NoInode Kind = "no-inode"
	// NoName is an inode that has no directory entry and is not open.
	NoName Kind = "no-name"
	// WrongType is a directory entry whose file type differs from its inode's.
	WrongType Kind = "wrong-type"
	// WrongLinks is an inode whose link count is wrong.
	WrongLinks Kind = "wrong-links"
	// WrongEntries is a directory whose count of entries is wrong.
	WrongEntries Kind = "wrong-entries"
	// WrongCount is a wrong number of inodes in the whole file system.
	WrongCount Kind = "wrong-count"
	// WrongSize is a file whose targets have bytes beyond its end.
	WrongSize Kind = "wrong-size"
	// Orphan is data on targets that belongs to no file or snapshot.
	Orphan Kind = "orphan"
	// Degraded is a file with missing shards that can be rebuilt from the others.
	Degraded Kind = "degraded"
	// Lost is a file with too few surviving shards to rebuild its data.
	Lost Kind = "lost"
	// Doubtful is a file with bytes in a slot that went on without a target that was declared lost.
	Doubtful Kind = "doubtful"
	// Unreadable is a file in which a reader, the scrub or an earlier check has found lost bytes.
	Unreadable Kind = "unreadable"
	// NoData is a file whose data is missing from all targets.
	NoData Kind = "no-data"
	// WrongExtents is a file whose count of shared bytes differs from the total length of its extents.
	WrongExtents Kind = "wrong-extents"
	// NoRecord is shared data that has no reference count.
	NoRecord Kind = "no-record"
	// WrongReferences is shared data whose reference count is wrong. The true count may be zero.
	WrongReferences Kind = "wrong-references"
	// Unreachable is a directory that is gone while its files are still in the trash. Have is the sum of their sizes.
	Unreachable Kind = "unreachable"
)

// A Finding is something wrong with one inode.
type Finding struct {
	Kind  Kind        `json:"kind"`
	Path  string      `json:"path,omitempty"`  // empty if the inode has no path, or was removed since
	Inode rfs.InodeID `json:"inode,omitempty"` // for a file in a snapshot, the number includes the snapshot's tag
	Group uint32      `json:"group,omitempty"` // the Raft group in which it was found
	// Object is the number under which targets keep the data, if the finding is about one of several objects of a file.
	Object rfs.InodeID `json:"object,omitempty"`
	// For damaged data, Stripes counts the damaged stripes, and Offset is where in the file the damage begins.
	Stripes int   `json:"stripes,omitempty"`
	Offset  int64 `json:"offset"`
	// Names is how many removed names are unreachable.
	Names int `json:"names,omitempty"`
	// Targets lists the targets on which the data is damaged or missing.
	Targets []rfs.TargetID `json:"targets,omitempty"`
	Have    int64          `json:"have"` // the value that was found
	Want    int64          `json:"want"` // the correct value
	// Repaired is true if the damage is gone. If a repair was requested but failed, Problem gives the reason.
	Repaired bool   `json:"repaired"`
	Problem  string `json:"problem,omitempty"`

	dir    rfs.InodeID // NoInode: the directory that has the name
	cookie uint64      // NoInode: the name's position in that directory
	change uint64      // the inode's change counter when the damage was found
	slots  []slotRef   // Orphan: where its stripes are
}

// String says what is wrong, without the path.
func (f *Finding) String() string {
	switch f.Kind {
	case NoInode:
		return fmt.Sprintf("the name stands for inode %v, which does not exist", f.Inode)
	case NoName:
		return "no directory has a name for it"
	case Unreachable:
		return fmt.Sprintf("the directory is gone, and no path reaches the %d bytes that the trash has of it (names: %d)", f.Have, f.Names)
	case Quarantined:
		return fmt.Sprintf("targets have kept their last copy of lost bytes in %s, from offset %d on",
			stripes(f.Stripes), f.Offset)
	case WrongType:
		return "the directory has it as another type of file"
	case WrongLinks:
		return fmt.Sprintf("its link count is %d, and should be %d", f.Have, f.Want)
	case WrongEntries:
		return fmt.Sprintf("the directory counts %d names, and has %d", f.Have, f.Want)
	case WrongCount:
		if f.Group != 0 {
			return fmt.Sprintf("metadata group %d counts %d files and directories, and has %d", f.Group, f.Have, f.Want)
		}
		return fmt.Sprintf("the file system counts %d files and directories, and has %d", f.Have, f.Want)
	case WrongSize:
		return fmt.Sprintf("its size is %d bytes, and the targets have data up to %d", f.Have, f.Want)
	case Orphan:
		return "targets have data of it, and it does not exist"
	case Degraded:
		return fmt.Sprintf("shards are missing in %s, and can be rebuilt", stripes(f.Stripes))
	case Lost:
		return fmt.Sprintf("%s cannot be read, from offset %d on: too few shards are left", stripes(f.Stripes), f.Offset)
	case Doubtful:
		return fmt.Sprintf("lost targets may have had the only copy of some bytes from offset %d on", f.Offset)
	case Unreadable:
		return fmt.Sprintf("some bytes from offset %d on could not be read", f.Offset)
	case NoData:
		if f.Object != 0 {
			return fmt.Sprintf("no target has any of its bytes in object %v, from offset %d on", f.Object, f.Offset)
		}
		return fmt.Sprintf("no target has any of its %d bytes", f.Have)
	case WrongExtents:
		return fmt.Sprintf("it counts %d shared bytes, and its extents have %d", f.Have, f.Want)
	case NoRecord:
		return fmt.Sprintf("shared object %v has %d references, and no record that counts them", f.Object, f.Want)
	case WrongReferences:
		return fmt.Sprintf("shared object %v counts %d references of files or of one account's snapshots, and has %d", f.Object, f.Have, f.Want)
	}
	return string(f.Kind)
}

func stripes(n int) string {
	if n == 1 {
		return "1 stripe"
	}
	return fmt.Sprintf("%d stripes", n)
}

// maxFindings limits the findings that a check lists. Further ones are only counted. Doubtful files and orphans have
// limits of their own, so that they hide no certain damage.
const maxFindings = 100_000

// A tally counts findings.
type tally struct{ doubtful, orphans, other int }

// admits counts a finding, and reports whether it may be listed.
func (t *tally) admits(k Kind) bool {
	n := &t.other
	switch k {
	case Doubtful:
		n = &t.doubtful
	case Orphan:
		n = &t.orphans
	}
	*n++
	return *n <= maxFindings
}

// report collects findings, and merges those with the same kind, inode, object and directory entry.
type report struct {
	mu    sync.Mutex
	found map[foundKey]*Finding
	all   []*Finding
	tally tally
	more  int // findings beyond maxFindings
}

type foundKey struct {
	kind   Kind
	inode  rfs.InodeID
	object rfs.InodeID
	dir    rfs.InodeID
	cookie uint64
}

func (r *report) add(f *Finding) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := foundKey{f.Kind, f.Inode, f.Object, f.dir, f.cookie}
	if old := r.found[k]; old != nil {
		old.merge(f)
		return
	}
	if !r.tally.admits(f.Kind) {
		r.more++
		return
	}
	if r.found == nil {
		r.found = map[foundKey]*Finding{}
	}
	r.found[k], r.all = f, append(r.all, f)
}

func (r *report) has(k foundKey) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.found[k] != nil
}

// merge adds what another part of the check found about the same inode.
func (f *Finding) merge(g *Finding) {
	for _, ref := range g.slots {
		if !slices.Contains(f.slots, ref) {
			f.slots = append(f.slots, ref)
		}
	}
	f.Stripes += g.Stripes
	f.Repaired = f.Repaired && g.Repaired
	f.Offset, f.Want = min(f.Offset, g.Offset), max(f.Want, g.Want)
	f.Problem = cmp.Or(f.Problem, g.Problem)
	for _, t := range g.Targets {
		if !slices.Contains(f.Targets, t) {
			f.Targets = append(f.Targets, t)
		}
	}
}

// Remedy says what --repair does about the finding, or what the admin can do instead.
func (f *Finding) Remedy() string {
	switch f.Kind {
	case NoInode:
		return "--repair makes a new inode for its data, or removes the name if there is none"
	case NoName:
		return "--repair puts it into /lost+found"
	case Unreachable:
		return "--repair makes it anew in /lost+found, where `rfs trash` restores or frees its files"
	case Quarantined:
		return "--repair puts them back, below all newer writes"
	case Doubtful:
		return "`rfs damaged salvage` lets you read what is there; or restore or remove the file or its snapshot"
	case WrongLinks, WrongEntries, WrongCount:
		return "--repair corrects that"
	case WrongSize:
		return fmt.Sprintf("--repair makes it %d bytes", f.Want)
	case Orphan:
		return "--repair deletes the data"
	case Degraded:
		return "--repair rebuilds them"
	case NoRecord, WrongReferences:
		if f.Have > f.Want {
			return "no file is harmed, but the space of the object will not be freed"
		}
		return "its data may be freed too early: replace the files that share it by copies (cp --reflink=never)"
	}
	if attr.IsSnapshot(f.Inode) {
		return "remove the snapshot, or do without this file of it"
	}
	return "restore the file from a backup, or remove it"
}
