package reconcile

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/tree/merkle"
)

// magic begins the file of a State. Numbers are varints as in encoding/binary, and texts have their length first.
//
//	file    "rfs-sync" | version 1 | began | n x partner | n x run's number | own set | node | 1 and the merged tree, or 0 | SHA-256 of all before
//	node    name | flags | [known set] | [mode | n x run | hash 32 | [digest of attributes 32] | [size | mtime | ctime | inode]] | n x node
//	flags   1: it has a set, else that of its directory; 2: it has a mode; 4: it has the version and the runs of the first tree's node; 8: it is a mount point
//	set     0 and a bitmap of runs as a text, or the number of an earlier set from 1 on
//
// Only a directory has the digest, and only other types have the four numbers after it.
const magic = "rfs-sync"

const formatVersion = 1

const (
	hasSet = 1 << iota
	hasMode
	asFirst
	isMounted
)

// deepest limits the depth of a path, and thus the decoder's recursion.
const deepest = 1 << 15

// Encode returns the content of the state file.
func (s *State) Encode() []byte {
	e := encoder{b: []byte(magic), sets: map[runs]int{}}
	e.uint(formatVersion, uint64(s.began), uint64(len(s.Partners)))
	for _, p := range s.Partners {
		e.text(p)
	}
	e.uint(uint64(len(s.history.ids)))
	e.uint(s.history.ids...)
	e.set(s.own)
	if e.node(s.root, new(node), nil); s.next == nil {
		e.uint(0)
	} else {
		e.uint(1)
		e.node(s.next, new(node), s.root)
	}
	sum := sha256.Sum256(e.b)
	return append(e.b, sum[:]...)
}

type encoder struct {
	b    []byte
	sets map[runs]int
}

func (e *encoder) uint(all ...uint64) {
	for _, n := range all {
		e.b = binary.AppendUvarint(e.b, n)
	}
}

func (e *encoder) text(s string) { e.b = append(binary.AppendUvarint(e.b, uint64(len(s))), s...) }

func (e *encoder) set(s runs) {
	if e.uint(uint64(e.sets[s])); e.sets[s] == 0 {
		e.text(string(s))
		e.sets[s] = len(e.sets) + 1
	}
}

func (e *encoder) node(n, dir, first *node) {
	var flags uint64
	if n.known != dir.known {
		flags = hasSet
	}
	if first != nil && n.Mode != 0 && sameVersion(n, first) && slices.Equal(n.found, first.found) {
		flags |= asFirst
	} else if n.Mode != 0 {
		flags |= hasMode
	}
	if n.Mounted {
		flags |= isMounted
	}
	e.text(n.Name)
	if e.uint(flags); flags&hasSet != 0 {
		e.set(n.known)
	}
	if flags&hasMode != 0 {
		e.version(n)
	}
	kids := slices.DeleteFunc(slices.Clone(n.kids), func(k *node) bool { return IsPart(k.Name) })
	e.uint(uint64(len(kids)))
	for _, k := range kids {
		e.node(k, n, first.kid(k.Name))
	}
}

func (e *encoder) version(n *node) {
	e.uint(uint64(n.Mode), uint64(len(n.found)))
	for _, r := range n.found {
		e.uint(uint64(r))
	}
	if e.b = append(e.b, n.Sum[:]...); n.IsDir() {
		e.b = append(e.b, n.Attrs[:]...)
	} else {
		e.uint(uint64(n.Size), uint64(n.Mtime), uint64(n.Ctime), n.Inode)
	}
}

// ErrDamaged means that a state file is corrupt.
var ErrDamaged = errors.New("it is damaged")

// Decode parses the content of a state file.
func (h *History) Decode(b []byte) (*State, error) {
	end := len(b) - sha256.Size
	if end < len(magic) || !bytes.HasPrefix(b, []byte(magic)) || sha256.Sum256(b[:end]) != [sha256.Size]byte(b[end:]) {
		return nil, ErrDamaged
	}
	d := decoder{b: b[len(magic):end]}
	if v := d.uint(); v != formatVersion {
		return nil, fmt.Errorf("it has format %d, and this release reads %d: use a later one: %w", v, formatVersion, rfs.ErrUnsupported)
	}
	s := &State{history: h, began: int64(d.uint())}
	for range d.count() {
		s.Partners = append(s.Partners, d.text())
	}
	for range d.count() {
		d.runs = append(d.runs, h.runOf(d.uint()))
	}
	s.own = d.set()
	if s.root = d.node(new(node), nil, 0); d.uint() != 0 {
		s.next = d.node(new(node), s.root, 0)
	}
	if d.bad || len(d.b) > 0 {
		return nil, ErrDamaged
	}
	return s, nil
}

// A decoder returns zeros after the first error.
type decoder struct {
	b    []byte
	bad  bool
	runs []run // by their numbers in the file
	sets []runs
}

func (d *decoder) check(ok bool) bool {
	if !ok {
		d.b, d.bad = nil, true
	}
	return ok
}

func (d *decoder) uint() uint64 {
	v, n := binary.Uvarint(d.b)
	if d.check(n > 0) {
		d.b = d.b[n:]
	}
	return v
}

// count reads the length of a list. Each element takes at least one byte, so a length beyond the remaining input is
// an error.
func (d *decoder) count() int {
	if n := d.uint(); d.check(n <= uint64(len(d.b))) {
		return int(n)
	}
	return 0
}

func (d *decoder) bytes(n int) (b []byte) {
	if d.check(n <= len(d.b)) {
		b, d.b = d.b[:n], d.b[n:]
	}
	return b
}

func (d *decoder) text() string { return string(d.bytes(d.count())) }

func (d *decoder) run(number uint64) run {
	if d.check(number < uint64(len(d.runs))) {
		return d.runs[number]
	}
	return 0
}

func (d *decoder) set() runs {
	number := d.uint()
	if number == 0 {
		var all []run
		for bits, i := runs(d.text()), run(0); int(i/8) < len(bits); i++ {
			if bits.has(i) {
				all = append(all, d.run(uint64(i)))
			}
		}
		d.sets = append(d.sets, setOf(all...))
		number = uint64(len(d.sets))
	}
	if !d.check(number <= uint64(len(d.sets))) {
		return ""
	}
	return d.sets[number-1]
}

func (d *decoder) node(dir, firstDir *node, depth int) *node {
	name, flags, first := d.text(), d.uint(), firstDir
	if depth > 0 {
		first = firstDir.kid(name)
	}
	d.check(depth < deepest && (name == "") == (depth == 0) && name != "." && name != ".." && !strings.ContainsAny(name, "/\x00") && !strings.HasPrefix(name, PartPrefix))
	n := absent(name, dir)
	if flags&hasSet != 0 {
		n.known = d.set()
	}
	if flags&hasMode != 0 {
		d.version(n)
	} else if flags&asFirst != 0 && d.check(first != nil) {
		n.Entry, n.found = first.Entry, first.found
	}
	n.Mounted = flags&isMounted != 0
	for i, count := 0, d.count(); i < count && !d.bad; i++ {
		n.kids = append(n.kids, d.node(n, first, depth+1))
		d.check(i == 0 || n.kids[i-1].Name < n.kids[i].Name)
	}
	return n
}

func (d *decoder) version(n *node) {
	n.Mode = uint32(d.uint())
	for range d.count() {
		n.found = append(n.found, d.run(d.uint()))
	}
	if n.Sum = merkle.SumOf(d.bytes(sha256.Size)); n.IsDir() {
		copy(n.Attrs[:], d.bytes(len(n.Attrs)))
	} else {
		n.Size, n.Mtime, n.Ctime, n.Inode = int64(d.uint()), int64(d.uint()), int64(d.uint()), d.uint()
	}
}
