package group

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/codec"
)

// Keys of the log, drawn in the package doc.
const (
	lEntry    = 'l'
	lHard     = 'h'
	lBase     = 'b'
	lHalf     = 'H'
	lIdentity = 'I'
	lVersion  = 'V'
)

func entryKey(i uint64) []byte { return binary.BigEndian.AppendUint64([]byte{lEntry}, i) }

// putSealed writes a message to the batch, prefixed with its checksum. It returns the size of the value.
func putSealed(b *pebble.Batch, key []byte, m proto.Message) (int, error) {
	v, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, 4, 4+proto.Size(m)), m)
	if err != nil {
		return 0, err
	}
	binary.LittleEndian.PutUint32(v, codec.Checksum(v[4:]))
	return len(v), b.Set(key, v, nil)
}

func unseal(b []byte, m proto.Message) error {
	if len(b) < 4 || binary.LittleEndian.Uint32(b) != codec.Checksum(b[4:]) {
		return rfs.ErrCorrupt
	}
	return proto.Unmarshal(b[4:], m)
}

// cacheBytes limits the in-memory cache of the newest entries, from which followers are served.
const cacheBytes = 16 << 20

// raftLog is the Raft log in Pebble. It implements raft.Storage. Only the replica's loop uses it, except for span and
// end. It holds the entries (base, last]. Of the entry at base, only the term is kept.
type raftLog struct {
	db  *pebble.DB
	dir string // for error messages

	mu       sync.Mutex // guards base, last and lastTerm for readers outside the loop
	base     uint64
	baseTerm uint64
	last     uint64
	lastTerm uint64
	hard     *raftpb.HardState
	conf     func() *raftpb.ConfState
	// snapshot makes a Raft snapshot of the applied state: Group.takeSnapshot.
	snapshot func() (*raftpb.Snapshot, error)

	cache []*raftpb.Entry // the newest entries, up to last
	size  int             // size of cache in bytes
	bytes int64           // about the size of all entries; those that are dropped count with their mean size
}

// damaged returns the error for a log that is not as it was written.
func (l *raftLog) damaged(format string, args ...any) error {
	return fmt.Errorf("raft log in %s: %s: %w", l.dir, fmt.Sprintf(format, args...), ErrDamaged)
}

func (l *raftLog) unreadable(err error) error {
	if isDamage(err) {
		return damagedStore(l.dir, err)
	}
	return fmt.Errorf("raft log in %s: %w", l.dir, err)
}

// corrupt returns the error for an intact entry that makes no sense. The other replicas probably have the same.
func (l *raftLog) corrupt(format string, args ...any) error {
	return fmt.Errorf("raft log in %s: %s: %w; %s", l.dir, fmt.Sprintf(format, args...), rfs.ErrCorrupt, replaceStore)
}

// checkedEntries bounds the committed entries that a replica reads when it starts, since a log that is kept for another
// member can have gigabytes. Older entries are checked when they are used.
const checkedEntries = 20_000

// openLog reads what is stored and checks the entries.
func openLog(db *pebble.DB, dir string) (*raftLog, error) {
	l := &raftLog{db: db, dir: dir, hard: &raftpb.HardState{}}
	base, err := get(db, []byte{lBase})
	if err != nil {
		return nil, err
	}
	if len(base) != 16 {
		return nil, l.damaged("its beginning is not recorded")
	}
	l.base, l.baseTerm = binary.BigEndian.Uint64(base), binary.BigEndian.Uint64(base[8:])
	hard, err := get(db, []byte{lHard})
	if err != nil {
		return nil, err
	}
	if hard != nil && unseal(hard, l.hard) != nil {
		return nil, l.damaged("the hard state does not check")
	}
	skipped := max(l.base+checkedEntries, l.hard.GetCommit()) - checkedEntries
	l.last, l.lastTerm = skipped, l.baseTerm
	err = l.scan(skipped+1, math.MaxUint64, func(e *raftpb.Entry, size int) bool {
		l.remember(e)
		l.bytes += int64(size)
		return true
	})
	if err != nil {
		return nil, err
	}
	if l.hard.GetCommit() > l.last {
		return nil, l.damaged("committed up to %d, but it ends at %d", l.hard.GetCommit(), l.last)
	}
	if skipped > l.base {
		l.bytes = l.bytes / int64(l.last-skipped) * int64(l.last-l.base)
	}
	return l, nil
}

// scan reads and checks the stored entries in [lo, hi), and passes them with their sizes to more until it returns
// false.
func (l *raftLog) scan(lo, hi uint64, more func(e *raftpb.Entry, size int) bool) error {
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: entryKey(lo), UpperBound: entryKey(hi)})
	if err != nil {
		return err
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		e := new(raftpb.Entry)
		v, err := it.ValueAndErr()
		if err != nil {
			return l.unreadable(err)
		}
		if err := unseal(v, e); err != nil || len(it.Key()) != 9 || e.GetIndex() != binary.BigEndian.Uint64(it.Key()[1:]) {
			return l.damaged("entry %x does not check", it.Key()[1:])
		}
		if e.GetIndex() != lo {
			return l.damaged("entry %d follows %d", e.GetIndex(), lo-1)
		}
		if lo++; !more(e, len(v)-4) {
			break
		}
	}
	if err := it.Error(); err != nil {
		return l.unreadable(err)
	}
	return nil
}

// remember adds e to the cache.
func (l *raftLog) remember(e *raftpb.Entry) {
	l.cache = append(l.cache, e)
	l.size += cachedSize(e)
	l.last, l.lastTerm = e.GetIndex(), e.GetTerm()
	if l.size > cacheBytes {
		l.forget(func(old *raftpb.Entry) bool { return l.size > cacheBytes/2 && old != e })
	}
}

// forget drops entries from the cache. It calls drop once for each, oldest first. The entries that stay must be
// consecutive.
func (l *raftLog) forget(drop func(*raftpb.Entry) bool) {
	l.cache = slices.DeleteFunc(l.cache, func(e *raftpb.Entry) bool {
		if !drop(e) {
			return false
		}
		l.size -= cachedSize(e)
		return true
	})
}

// cachedSize includes the message itself, its numbers and its place in the cache.
func cachedSize(e *raftpb.Entry) int { return len(e.GetData()) + 128 }

// append puts entries into the batch. They replace entries with the same or higher indexes.
func (l *raftLog) append(b *pebble.Batch, ents []*raftpb.Entry) error {
	if len(ents) == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	first := ents[0].GetIndex()
	if first <= l.last {
		if err := b.DeleteRange(entryKey(first), entryKey(l.last+1), nil); err != nil {
			return err
		}
		l.forget(func(e *raftpb.Entry) bool { return e.GetIndex() >= first })
	}
	for _, e := range ents {
		size, err := putSealed(b, entryKey(e.GetIndex()), e)
		if err != nil {
			return err
		}
		l.remember(e)
		l.bytes += int64(size)
	}
	return nil
}

func putHard(b *pebble.Batch, h *raftpb.HardState) error {
	_, err := putSealed(b, []byte{lHard}, h)
	return err
}

func putBase(b *pebble.Batch, index, term uint64) error {
	v := binary.BigEndian.AppendUint64(nil, index)
	return b.Set([]byte{lBase}, binary.BigEndian.AppendUint64(v, term), nil)
}

// compact drops the entries up to index, which are applied.
func (l *raftLog) compact(index uint64) error {
	term, err := l.Term(index)
	if err != nil || index <= l.base {
		return err
	}
	b := l.db.NewBatch()
	defer b.Close()
	err = errors.Join(b.DeleteRange(entryKey(l.base), entryKey(index+1), nil), putBase(b, index, term), b.Commit(pebble.NoSync))
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bytes = l.bytes / int64(l.last-l.base) * int64(l.last-index)
	l.base, l.baseTerm = index, term
	l.forget(func(e *raftpb.Entry) bool { return e.GetIndex() <= index })
	return nil
}

// restart empties the log and makes it begin after index, as part of the batch b. It is used when a snapshot is
// installed, and in recovery.
func (l *raftLog) restart(b *pebble.Batch, index, term uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.base, l.baseTerm, l.last, l.lastTerm = index, term, index, term
	l.cache, l.size, l.bytes = nil, 0, 0
	return errors.Join(b.DeleteRange([]byte{lEntry}, []byte{lEntry + 1}, nil), putBase(b, index, term))
}

// span returns the first and last index.
func (l *raftLog) span() (first, last uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.base + 1, l.last
}

// end returns the position of the last entry.
func (l *raftLog) end() position {
	l.mu.Lock()
	defer l.mu.Unlock()
	return position{l.lastTerm, l.last}
}

func (l *raftLog) promises() promises { return promises{l.hard.GetTerm(), l.hard.GetVote(), l.end()} }

// InitialState implements raft.Storage.
func (l *raftLog) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	return l.hard, l.conf(), nil
}

// FirstIndex implements raft.Storage.
func (l *raftLog) FirstIndex() (uint64, error) { return l.base + 1, nil }

// LastIndex implements raft.Storage.
func (l *raftLog) LastIndex() (uint64, error) { return l.last, nil }

// Snapshot implements raft.Storage.
func (l *raftLog) Snapshot() (*raftpb.Snapshot, error) { return l.snapshot() }

// Term implements raft.Storage.
func (l *raftLog) Term(i uint64) (uint64, error) {
	switch {
	case i == l.base:
		return l.baseTerm, nil
	case i < l.base:
		return 0, raft.ErrCompacted
	case i > l.last:
		return 0, raft.ErrUnavailable
	}
	e, err := l.entry(i)
	return e.GetTerm(), err
}

func (l *raftLog) entry(i uint64) (*raftpb.Entry, error) {
	if len(l.cache) > 0 && i >= l.cache[0].GetIndex() {
		return l.cache[i-l.cache[0].GetIndex()], nil
	}
	v, err := get(l.db, entryKey(i))
	if err != nil {
		return nil, err
	}
	e := new(raftpb.Entry)
	if err := unseal(v, e); err != nil {
		return nil, l.damaged("entry %d does not check", i)
	}
	return e, nil
}

// Entries implements raft.Storage.
func (l *raftLog) Entries(lo, hi, maxSize uint64) (ents []*raftpb.Entry, err error) {
	switch {
	case lo <= l.base:
		return nil, raft.ErrCompacted
	case hi > l.last+1:
		return nil, raft.ErrUnavailable
	}
	total := uint64(0)
	add := func(e *raftpb.Entry, size int) bool {
		if total += uint64(size); total <= maxSize || len(ents) == 0 {
			ents = append(ents, e)
		}
		return total <= maxSize
	}
	if cached := min(hi, l.last+1-uint64(len(l.cache))); lo < cached {
		if err := l.scan(lo, cached, add); err != nil {
			return nil, err
		}
	}
	for i := lo + uint64(len(ents)); i < hi && total <= maxSize; i++ {
		e, err := l.entry(i)
		if err != nil {
			return nil, err
		}
		add(e, proto.Size(e))
	}
	return ents, nil
}
