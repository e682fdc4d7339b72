// Package reconcile decides what `rfs sync --both-ways` changes. Each side keeps a State in the file .rfs-sync.
//
//	Scan both sides -> Merge -> save both states, with the merged tree -> the caller changes the sides -> Scan -> save
//
// The problem is to tell a new file on one side from a removal on the other. Each scan that finds changes is called a
// run, and gets a random number. For each name, a side records the runs that found its current version, and all runs
// that it has heard of. Suppose that side A has a file from run 7, and side B lacks it. If B has heard of run 7 for
// that name, B has removed the file; otherwise the file is new. This is the observed-remove set of Bieniusa et al.
// (2012), with a set of runs for each name as in Cox and Josephson's vector time pairs. It needs no list of sites, so
// a copy or a backup of a side is a side like any other.
//
// A name adopts the state of the merged tree only after a scan has confirmed that the file matches it. So a failure,
// an exclusion or a killed process leaves the name's state unchanged.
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

// File is the name of the state file in the top directory of a side. A sync locks LockFile while it uses the state.
const (
	File     = ".rfs-sync"
	LockFile = File + ".lock"
)

// IsState reports whether name is File or LockFile.
func IsState(name string) bool { return name == File || name == LockFile }

// PartPrefix is the name prefix of a sync's unfinished files. The state does not track them.
const PartPrefix = File + "-"

// PartsOf returns the common prefix of all part files for name.
func PartsOf(name string) string {
	return fmt.Sprintf("%s%.8x-", PartPrefix, sha256.Sum256([]byte(name)))
}

// NewPart returns a name for a new part file. Its random suffix keeps two syncs from writing to the same file.
func NewPart(name string) string {
	return fmt.Sprintf("%s%08x", PartsOf(name), uint32(random.Uint64()))
}

// IsPart reports whether name is a part file, either of a copy or of the state. Other names with the same prefix, such
// as .rfs-sync-exclude, belong to the user.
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
	own     runs  // this side's own runs, which count as known for every name
	began   int64 // when the last scan began, in ns since 1970
}

// A node is the state of one name. A node without a mode is a tombstone: the name does not exist, and the node only
// records the known runs.
type node struct {
	hashtree.Entry
	found []run   // the runs that found this version
	known runs    // the runs heard of for this name, and for names below it without a node
	kids  []*node // in the order of their names
}

// undecided is a special mode in a merged tree. It means that each side leaves the name as it is.
const undecided = attr.TypeMask

// absent returns a tombstone for a name that has no node in dir.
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

// kidOrAbsent is like kid, but returns a tombstone for a missing name. It returns nil only if n is nil.
func (n *node) kidOrAbsent(name string) *node {
	if k := n.kid(name); k != nil || n == nil {
		return k
	}
	return absent(name, n)
}

// namesOf returns the sorted union of the names in the directories. Nil directories are ignored.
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
			if all = append(all, k.Entry); k.IsDir() { // a directory's hash is from the last scan, and may be stale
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

// A History numbers the runs of the states that are merged. The zero History is ready. Only one goroutine may use it
// at a time.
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
