package group

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/raftmeta/codec"
)

// A witness is a small file beside the store that says what the replica has promised. It shows when the store has lost
// its end, and lets the replica keep its promises when the store is unreadable. It has two pages:
//
//	CRC32C 4 | testimony, little-endian | zeros
//
// The loop overwrites the first page after each sync of the log, and does not flush it. So the witness is never ahead
// of an intact store, and behind it only after a power cut, or if a release without witnesses has used the store. The
// second page is for a power cut that tears the first. It gets the changes that must be durable.
//
// One goroutine at a time writes: Open, then the loop, then Close.
type witness struct {
	file vfs.File
	page [witnessPage]byte

	mu  sync.Mutex
	now testimony
}

const (
	witnessFile = "witness"
	witnessPage = 4096
	witnessUsed = 128 // bytes of a page
)

// A position names an entry. Positions are ordered as Raft orders the logs that end there.
type position struct{ Term, Index uint64 }

func (p position) before(q position) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) < 0
}

func later(p, q position) position {
	if p.before(q) {
		return q
	}
	return p
}

// promises are what other replicas rely on.
type promises struct {
	Term, Vote uint64
	Last       position
}

// keeps reports whether an intact store can have gone from old to p. A leader may replace entries of earlier terms,
// but never its own.
func (p promises) keeps(old promises) bool {
	if p.Term != old.Term {
		return p.Term > old.Term
	}
	return (old.Vote == 0 || p.Vote == old.Vote) && (old.Last.Term < old.Term || !p.Last.before(old.Last))
}

// A testimony is the content of a witness. Its fields are a format of the disk and of the wire.
type testimony struct {
	Cluster  rfs.UUID
	ID       uint64 // 0: the witness says nothing
	Promised promises
	Manifest manifestMark
	Owed     position // the log may once have reached this far; zero once it does again
	Aside    uint8    // the number of the folder to which the store's files are being moved, or 0
	Empty    bool     // they have been moved, and the new store may not exist yet
	Unsure   bool     // the replica may have promised more than this
	Damaged  bool     // the store has damage
	Alone    bool     // the group has no other member
	Outvoted bool     // the damage is a state that differs from the majority's
}

func (t testimony) identity() identity { return identity{t.Cluster, t.ID} }

// reach returns the last entry that the replica is known to answer for.
func (t testimony) reach() position { return later(t.Promised.Last, t.Owed) }

// whole reports whether the replica has all that it has acknowledged, as far as it knows.
func (t testimony) whole() bool { return !t.Damaged && !t.Unsure && t.Owed == position{} }

// openWitness opens the witness in dir, or makes one that says nothing.
func openWitness(fs vfs.FS, dir string) (*witness, error) {
	f, err := fs.OpenReadWrite(fs.PathJoin(dir, witnessFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	_ = f.Sync() // a killed process may have left a change in the page cache; the next save reports a bad disk
	w := &witness{file: f}
	b := w.page[:4+binary.Size(w.now)]
	for page := range int64(2) {
		if _, err = f.ReadAt(b, page*witnessPage); errors.Is(err, io.EOF) {
			return w, nil
		}
		if err == nil && binary.LittleEndian.Uint32(b) == codec.Checksum(b[4:]) {
			_, err = binary.Decode(b[4:], binary.LittleEndian, &w.now)
			break
		}
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return w, nil
}

func (w *witness) load() testimony {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.now
}

// change changes the testimony in memory.
func (w *witness) change(f func(*testimony)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(&w.now)
}

// write writes the start of a page, without a flush.
func (w *witness) write(page int64, size int) error {
	w.mu.Lock()
	n, err := binary.Encode(w.page[4:witnessUsed], binary.LittleEndian, &w.now)
	w.mu.Unlock()
	if err == nil {
		binary.LittleEndian.PutUint32(w.page[:], codec.Checksum(w.page[4:4+n]))
		_, err = w.file.WriteAt(w.page[:size], page*witnessPage)
	}
	return err
}

// save changes the testimony durably. It writes whole pages, which also mends a bad sector.
func (w *witness) save(f func(*testimony)) error {
	w.change(f)
	for page := range int64(2) {
		if err := cmp.Or(w.write(page, witnessPage), w.file.Sync()); err != nil {
			return err
		}
	}
	return nil
}

// testify brings a testimony up to date. The log is synced.
func (g *Group) testify(t *testimony) {
	t.Promised = g.rlog.promises()
	if last := t.Promised.Last; !last.before(t.Owed) && last.Term == t.Promised.Term { // only then keeps checks it
		t.Owed = position{}
	}
	g.describe(t)
}

// describe is the part of testify that does not depend on the log.
func (g *Group) describe(t *testimony) {
	if m := g.files.manifest.Load(); m != nil {
		t.Manifest = *m
	}
	t.Alone = len(g.applied.Members) == 1
}

// flushWitness bounds how far a power cut sets the witness back. last is what the previous call has returned.
func (g *Group) flushWitness(last testimony) testimony {
	now := g.witness.load()
	if now != last {
		_ = g.witness.file.SyncData() // a witness may be behind
	}
	return now
}
