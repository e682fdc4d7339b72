// Package reconcile decides what `rfs sync --both-ways` changes. Each side keeps a State in the file .rfs-sync.
//
//	Scan both sides -> Merge -> save both states, with the merged tree -> the caller changes the sides -> Scan -> save
//
// A scan that finds changes is a run, and has a random number. Each name has the runs that have found its present version, and the runs that its side
// has heard of for that name. If one side has a version that the other lacks, the other's runs tell why. If it has heard of the version, it has replaced
// or removed it. Otherwise the version is new. This is the observed-remove set of Bieniusa et al. (2012), with a set of runs for each name as in
// Cox and Josephson's vector time pairs. It needs no list of sites, so a copy of a side, or its backup, is a side like any other.
//
// A name takes over what the merged tree has for it only when a scan finds it so. Thus a failure, an exclusion or a kill leaves it as it was.
package reconcile

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"rfs/internal/base/random"
	"rfs/internal/tree/hashtree"
	"rfs/raftmeta/attr"
)

// File is the name of the state in the top of a side. The sync that uses it holds the lock of LockFile.
const (
	File     = ".rfs-sync"
	LockFile = File + ".lock"
)

// IsState reports whether a name is one of these two.
func IsState(name string) bool { return name == File || name == LockFile }

// PartPrefix begins the names of the files that a sync has not finished. They belong to no version.
const PartPrefix = File + "-"

// PartsOf returns the beginning of the names of the parts for a name.
func PartsOf(name string) string {
	return fmt.Sprintf("%s%.8x-", PartPrefix, sha256.Sum256([]byte(name)))
}

// NewPart returns a name for a part. It ends with a number of its own, so that no two runs write to one.
func NewPart(name string) string {
	return fmt.Sprintf("%s%08x", PartsOf(name), uint32(random.Uint64()))
}

// IsPart reports whether a name is that of an unfinished file or state. Others, such as .rfs-sync-exclude, are a user's.
func IsPart(name string) bool {
	number, ok := strings.CutPrefix(name, PartPrefix)
	return ok && partNumber.MatchString(number)
}

var partNumber = regexp.MustCompile(`^[0-9a-f]{16}(-[0-9a-f]{8})?$`)

// A State is what one side knows.
type State struct {
	// Partners names the sides with which this one has been synced.
	Partners []string

	history *History
	root    *node
	next    *node // the merged tree, until a scan has compared the side with it
	own     runs  // of this side: they count for each name
	began   int64 // the last scan, in ns since 1970
}

// A node is a name. One without a mode does not exist, and only says what is known of it.
type node struct {
	hashtree.Entry
	found []run   // that have found this version
	known runs    // also holds for the names below that have no node
	kids  []*node // in the order of their names
}

// undecided is the mode of a name in a merged tree that each side keeps as it is.
const undecided = attr.TypeMask

// absent returns a node for a name that has none in a directory.
func absent(name string, dir *node) *node {
	n := &node{known: dir.known}
	n.Name = name
	return n
}

// saysNothing reports whether a node can be left out of a directory.
func (n *node) saysNothing(dir *node) bool {
	return n.Mode == 0 && len(n.kids) == 0 && n.known == dir.known
}

func (n *node) permissions() uint32 { return n.Mode & 0o777 }

// sameBytes reports whether two nodes have the same type and, unless they are directories, the same hash.
func sameBytes(a, b *node) bool { return a.Kind() == b.Kind() && (a.IsDir() || a.Sum == b.Sum) }

func sameVersion(a, b *node) bool { return sameBytes(a, b) && a.permissions() == b.permissions() }

// kid returns the node of a name, or nil. n may be nil.
func (n *node) kid(name string) *node {
	if n == nil {
		return nil
	}
	if i, ok := slices.BinarySearchFunc(n.kids, name, func(k *node, name string) int { return strings.Compare(k.Name, name) }); ok {
		return n.kids[i]
	}
	return nil
}

// kidOrAbsent is kid, but returns nil only for a nil n.
func (n *node) kidOrAbsent(name string) *node {
	if k := n.kid(name); k != nil || n == nil {
		return k
	}
	return absent(name, n)
}

// namesOf returns the names that any of some directories has a node for, in order. Some may be nil.
func namesOf(dirs ...*node) (names []string) {
	for i, d := range dirs {
		for k := 0; d != nil && k < len(d.kids); k++ {
			if i == 0 || dirs[0].kid(d.kids[k].Name) == nil {
				names = append(names, d.kids[k].Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// list returns the names that exist in a directory below n, without those that are undecided in merged.
func (n *node) list(dir hashtree.Path, merged *node) (all []hashtree.Entry) {
	for _, name := range dir {
		n, merged = n.kid(name), merged.kid(name)
	}
	for i := 0; n != nil && i < len(n.kids); i++ {
		if k, m := n.kids[i], merged.kid(n.kids[i].Name); k.Mode != 0 && (m == nil || m.Mode != undecided) {
			if all = append(all, k.Entry); k.IsDir() { // its hash is of the last scan
				all[len(all)-1].Sum = [32]byte{}
			}
		}
	}
	return all
}

// Has returns the entries of a directory as the last scan found them, without those that Merge has left undecided.
func (s *State) Has(dir hashtree.Path) []hashtree.Entry { return s.root.list(dir, s.next) }

// Wants returns the entries that a directory should get. It is for use after Merge.
func (s *State) Wants(dir hashtree.Path) []hashtree.Entry { return s.next.list(dir, s.next) }

// A History numbers the runs of the states that are merged. The zero History is ready. Only one goroutine may use it at a time.
type History struct {
	ids   []uint64
	index map[uint64]run
}

// A run is an index in a History.
type run int32

// runs is a set: bit i%8 of byte i/8 stands for run i. Its last byte is not zero, so that equal sets are equal strings.
type runs string

// NewState returns the state of a side that was never synced.
func (h *History) NewState() *State { return &State{history: h, root: new(node)} }

func (h *History) runOf(id uint64) run {
	r, ok := h.index[id]
	if !ok {
		if h.index == nil {
			h.index = map[uint64]run{}
		}
		r = run(len(h.ids))
		h.ids, h.index[id] = append(h.ids, id), r
	}
	return r
}

func (h *History) newRun() run { return h.runOf(random.Uint64()) }

func setOf(all ...run) runs {
	var b []byte
	for _, r := range all {
		b = append(b, make([]byte, max(int(r/8)+1-len(b), 0))...)
		b[r/8] |= 1 << (r % 8)
	}
	return runs(b)
}

func (s runs) has(r run) bool { return int(r/8) < len(s) && s[r/8]>>(r%8)&1 != 0 }

func union(all ...runs) runs {
	var b []byte
	for _, s := range all {
		b = append(b, make([]byte, max(len(s)-len(b), 0))...)
		for i := range len(s) {
			b[i] |= s[i]
		}
	}
	return runs(b)
}
