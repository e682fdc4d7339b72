package state

import (
	"errors"
	"math"
	"strings"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Python does not read a source file whose bytecode is current, but it cannot import the module without that file.
// So a source is as young as its bytecode (PEP 3147):
//
//	m.py    __pycache__/m.cpython-312.pyc, and those of other interpreters and levels of optimization
//	os.py   also that of encodings/__init__.py. Python finds its library by os.py, but has had the module built in
//	        since 3.11. It imports encodings at each start.

// maxBytecode bounds the names that are read in one __pycache__, since a command may read several.
const maxBytecode = 1 << 13

// pycaches caches the __pycache__ directories that one command, or one page of a scan, has read.
type pycaches map[pycacheKey]pycache

type pycacheKey struct {
	dir  rfs.InodeID
	path string
}

type pycache struct {
	dir     *Inode
	modules map[string][]rfs.InodeID
}

// bytecode is a compiled module and its directory.
type bytecode struct{ dir, file *Inode }

// dueTime returns when a rule removes the regular file n, which has a name in dir. It also returns the bytecode files
// whose use keeps n young.
func (ps pycaches) dueTime(r reader, rule *metapb.AgeRule, dir *Inode, name string, n *Inode) (due int64, by []bytecode, err error) {
	if module, isSource := strings.CutSuffix(name, ".py"); isSource {
		by, err = ps.appendBytecode(by, r, pycacheKey{dir.Inode, "__pycache__"}, module)
	}
	if name == "os.py" && err == nil {
		by, err = ps.appendBytecode(by, r, pycacheKey{dir.Inode, "encodings/__pycache__"}, "__init__")
	}
	if due = dueTime(rule, n); errors.Is(err, errElsewhere) {
		return math.MaxInt64, nil, nil
	}
	for _, b := range by {
		due = max(due, dueTime(rule, b.file))
	}
	return due, by, err
}

func (ps pycaches) appendBytecode(all []bytecode, r reader, at pycacheKey, module string) (_ []bytecode, err error) {
	if _, known := ps[at]; !known {
		c, err := r.pycache(at)
		if err != nil {
			return nil, err
		}
		ps[at] = c
	}
	for _, ino := range ps[at].modules[module] {
		if n, err := r.node(ino); err != nil {
			return nil, err
		} else if n != nil && n.IsRegular() {
			all = append(all, bytecode{ps[at].dir, n})
		}
	}
	return all, nil
}

// errElsewhere means that the bytecode is in another Raft group. Its age is not known here, so the source stays.
var errElsewhere = errors.New("the bytecode is in another metadata group")

// pycache lists a directory of bytecode. One that does not exist has no modules.
func (r reader) pycache(at pycacheKey) (c pycache, err error) {
	ino := at.dir
	for name := range strings.SplitSeq(at.path, "/") {
		p, err := r.find(ino, []byte(name))
		if ino = p.ent.inode; p.ent.typ == 0 || err != nil {
			return pycache{}, err
		}
		if c.dir, err = r.node(ino); c.dir == nil || err != nil {
			return c, err
		} else if c.dir.isStub() {
			return c, errElsewhere
		}
	}
	c.modules = map[string][]rfs.InodeID{}
	left := maxBytecode
	return c, r.entries(ino, 0, func(_ uint64, x dirent) (bool, error) {
		if module, rest, _ := strings.Cut(string(x.name), "."); x.typ != 0 && strings.HasSuffix(rest, ".pyc") {
			c.modules[module] = append(c.modules[module], x.inode)
		}
		left--
		return left > 0, nil
	})
}

// mayExpireSource refuses the removal of a source file whose bytecode is in use, or may have unreported reads.
func (ag *aging) mayExpireSource(t *Tx, ps pycaches, rule *metapb.AgeRule, dir *Inode, name string, n *Inode) *metapb.Response {
	due, by, err := ps.dueTime(t.reader, rule, dir, name, n)
	if t.fail(err); due > ag.trash.clock.last {
		return metapb.Refused(wire.StatusStale)
	}
	for _, b := range by {
		if no := ag.grants.recallFirst(t, b.dir, b.file); no != nil {
			return no
		}
	}
	return nil
}
