package group

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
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

// raftLog is the Raft log in Pebble. It implements raft.Storage. Only the replica's loop uses it, except for span. It
// holds the entries (base, last]. Of the entry at base, only the term is kept.
type raftLog struct {
	db  *pebble.DB
	dir string // for error messages

	mu       sync.Mutex // guards base and last for readers outside the loop
	base     uint64
	baseTerm uint64
	last     uint64
	hard     *raftpb.HardState
	conf     func() *raftpb.ConfState
	// snapshot makes a Raft snapshot of the applied state: Group.takeSnapshot.
	snapshot func() (*raftpb.Snapshot, error)

	cache []*raftpb.Entry // the newest entries, up to last
	size  int             // size of cache in bytes
	grown int64           // bytes appended since the start or the last compaction
}

// corrupt returns a corruption error that names the store and the remedy.
func (l *raftLog) corrupt(format string, args ...any) error {
	return fmt.Errorf("raft log in %s: %s: %w; %s", l.dir, fmt.Sprintf(format, args...), rfs.ErrCorrupt, replaceStore)
}

// openLog reads what is stored and checks every entry.
func openLog(db *pebble.DB, dir string) (*raftLog, error) {
	l := &raftLog{db: db, dir: dir, hard: &raftpb.HardState{}}
	base, err := get(db, []byte{lBase})
	if err != nil {
		return nil, err
	}
	if len(base) != 16 {
		return nil, l.corrupt("its beginning is not recorded")
	}
	l.base, l.baseTerm = binary.BigEndian.Uint64(base), binary.BigEndian.Uint64(base[8:])
	hard, err := get(db, []byte{lHard})
	if err != nil {
		return nil, err
	}
	if hard != nil && unseal(hard, l.hard) != nil {
		return nil, l.corrupt("the hard state does not check")
	}
	l.last = l.base
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte{lEntry}, UpperBound: []byte{lEntry + 1}})
	if err != nil {
		return nil, err
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		e := new(raftpb.Entry)
		v, err := it.ValueAndErr()
		if err != nil {
			return nil, l.corrupt("%v", err)
		}
		if err := unseal(v, e); err != nil || len(it.Key()) != 9 || e.GetIndex() != binary.BigEndian.Uint64(it.Key()[1:]) {
			return nil, l.corrupt("entry %x does not check", it.Key()[1:])
		}
		if e.GetIndex() != l.last+1 {
			return nil, l.corrupt("entry %d follows %d", e.GetIndex(), l.last)
		}
		l.remember(e)
	}
	if err := it.Error(); err != nil {
		return nil, l.corrupt("%v", err)
	}
	if l.hard.GetCommit() > l.last {
		return nil, l.corrupt("committed up to %d, but it ends at %d", l.hard.GetCommit(), l.last)
	}
	return l, nil
}

// remember adds e to the cache.
func (l *raftLog) remember(e *raftpb.Entry) {
	l.cache = append(l.cache, e)
	l.size += cachedSize(e)
	l.last = e.GetIndex()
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

func cachedSize(e *raftpb.Entry) int { return len(e.GetData()) + 64 }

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
		l.grown += int64(size)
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
	l.base, l.baseTerm, l.grown = index, term, 0
	l.forget(func(e *raftpb.Entry) bool { return e.GetIndex() <= index })
	return nil
}

// For slow replicas the log may grow to keptLogs times LogBytes.
const keptLogs = 8

// compact drops the older half of the log once the log is long enough. If a responsive replica still needs some of
// those entries, compaction is postponed, up to a limit. A snapshot can take a long time to transfer, and is useless
// without the entries that follow it.
func (g *Group) compact() error {
	var to uint64
	n := g.applied.Index - g.rlog.base
	switch {
	case n >= 2*g.cfg.LogEntries:
		to = g.applied.Index - g.cfg.LogEntries
	case g.rlog.grown >= g.cfg.LogBytes:
		to = g.applied.Index - n/2
	default:
		return nil
	}
	if g.needed() < to && g.rlog.grown < keptLogs*g.cfg.LogBytes && !g.disk.Short() {
		return nil
	}
	return g.failure.guard(func() error { return g.rlog.compact(to) })
}

// needed returns the highest index that every responsive replica already has, or will have once its snapshot arrives.
func (g *Group) needed() uint64 {
	least := g.applied.Index
	if !g.leading {
		return least
	}
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		has := p.Match
		if p.State != tracker.StateReplicate { // a snapshot is under way or installed, and Next follows it
			has = p.Next - 1
		}
		if has >= g.rlog.base && g.Peer(id).Answers {
			least = min(least, has)
		}
	})
	return least
}

// lacksEntries reports whether the leader relies on entries that this replica once acknowledged but no longer has.
// That means its store was restored from an older copy. The replica then stops, because continuing would break its
// promises (see join.go).
func (g *Group) lacksEntries(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgHeartbeat || m.GetCommit() <= g.rlog.last {
		return false
	}
	g.err = fmt.Errorf("metadata replica %d has an old store in %s: it acknowledged entry %d, and has %d; type `rfs meta remove %d`, stop rfsd, empty the directory, start it, and type `rfs meta add %s`",
		g.ID(), g.cfg.Dir, m.GetCommit(), g.rlog.last, g.ID(), g.cfg.Addr.Address)
	return true
}

// restart empties the log and makes it begin after index, as part of the batch b. It is used when a snapshot is
// installed, and in recovery.
func (l *raftLog) restart(b *pebble.Batch, index, term uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.base, l.baseTerm, l.last = index, term, index
	l.cache, l.size = nil, 0
	return errors.Join(b.DeleteRange([]byte{lEntry}, []byte{lEntry + 1}, nil), putBase(b, index, term))
}

// span returns the first and last index.
func (l *raftLog) span() (first, last uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.base + 1, l.last
}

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
		return nil, l.corrupt("entry %d does not check", i)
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
	size := uint64(0)
	for i := lo; i < hi; i++ {
		e, err := l.entry(i)
		if err != nil {
			return nil, err
		}
		if size += uint64(proto.Size(e)); size > maxSize && len(ents) > 0 {
			break
		}
		ents = append(ents, e)
	}
	return ents, nil
}
