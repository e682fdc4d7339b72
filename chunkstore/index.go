package chunkstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"

	"rfs"
	"rfs/internal/vfs"
	"rfs/internal/vfs/strictlog"
)

var be = binary.BigEndian

// Kinds of index keys: the first byte of each key. Numbers are big-endian so that they sort.
const (
	keyVersion   = 'v' // inode 8 | stripe 4 | shard 1 | tag 16 | kind 1 -> record
	keySlot      = 's' // pool 2 | slot 4 | inode 8 | stripe 4 | shard 1 -> nothing
	keyFloor     = 'f' // inode 8 | stripe 4                             -> tag 16
	keyCopied    = 'g' // as keyFloor
	keyCompleted = 'c' // hash of session and Seq 2                      -> tag 16
	keyFreeList  = 'a' // segment 4                                      -> free list
	keyChanged   = 'd' // as keySlot, or only pool 2 | slot 4             -> nothing, or positions

	shardPrefixLen = 14 // the start of a version's key: 'v', inode, stripe, shard
	versionKeyLen  = shardPrefixLen + 17
	slotKeyLen     = 20
)

// Single keys of the index.
var (
	syncedKey     = []byte("msynced")
	checkpointKey = []byte("mcheckpoint")
	loggedKey     = []byte("mlogged")
	convertedKey  = []byte("mconverted")
	runsKey       = []byte("mruns")
)

func appendShardPrefix(b []byte, k rfs.ShardKey) []byte {
	b = append(b, keyVersion)
	b = be.AppendUint64(b, uint64(k.Inode))
	b = be.AppendUint32(b, k.Stripe)
	return append(b, k.Shard)
}

func parseShardPrefix(b []byte) rfs.ShardKey {
	return rfs.ShardKey{Inode: rfs.InodeID(be.Uint64(b[1:])), Stripe: be.Uint32(b[9:]), Shard: b[13]}
}

func versionKey(k rfs.ShardKey, t rfs.Tag, kind Kind) (b [versionKeyLen]byte) {
	appendVersionKey(b[:0], k, t, kind)
	return b
}

func appendVersionKey(b []byte, k rfs.ShardKey, t rfs.Tag, kind Kind) []byte {
	b = appendShardPrefix(b, k)
	b = be.AppendUint64(b, t.HLC)
	b = be.AppendUint32(b, uint32(t.Session))
	b = be.AppendUint32(b, t.Seq)
	return append(b, byte(kind))
}

// parseVersionKey is the inverse of appendVersionKey.
func parseVersionKey(b []byte) (k rfs.ShardKey, t rfs.Tag, kind Kind, err error) {
	if len(b) != versionKeyLen || b[0] != keyVersion {
		return k, t, 0, fmt.Errorf("index key %x is not of a version", b)
	}
	k = parseShardPrefix(b)
	t = rfs.Tag{HLC: be.Uint64(b[14:]), Session: rfs.SessionID(be.Uint32(b[22:])), Seq: be.Uint32(b[26:])}
	return k, t, Kind(b[30]), nil
}

// appendEntry appends the record of a version's index entry to b, and checks that key and value agree.
func appendEntry(b, key, value []byte) (rfs.ShardKey, []byte, error) {
	k, t, kind, err := parseVersionKey(key)
	if err != nil {
		return k, nil, err
	}
	start := len(b)
	if len(value) > 0 && value[0] == recPacked {
		b, err = appendUnpacked(b, t, kind, value)
	} else {
		b = append(b, value...)
	}
	var r record
	if err == nil {
		r, err = parseRecord(b[start:])
	}
	if err != nil {
		return k, nil, fmt.Errorf("index entry of %v: %w", k, err)
	}
	if r.tag() != t || r.kind() != kind {
		return k, nil, fmt.Errorf("index entry of %v: record of %v %v under key of %v %v", k, r.tag(), r.kind(), t, kind)
	}
	return k, b, nil
}

func appendSlotKey(b []byte, pool rfs.PoolID, slot rfs.SlotID, k rfs.ShardKey) []byte {
	b = append(b, keySlot)
	b = be.AppendUint16(b, uint16(pool))
	b = be.AppendUint32(b, uint32(slot))
	b = be.AppendUint64(b, uint64(k.Inode))
	b = be.AppendUint32(b, k.Stripe)
	return append(b, k.Shard)
}

func parseSlotKey(b []byte) (k rfs.ShardKey, err error) {
	if len(b) != slotKeyLen || b[0] != keySlot {
		return k, fmt.Errorf("index key %x is not of a slot", b)
	}
	return rfs.ShardKey{Inode: rfs.InodeID(be.Uint64(b[7:])), Stripe: be.Uint32(b[15:]), Shard: b[19]}, nil
}

// ofKind returns the bounds of the index keys of one kind.
func ofKind(kind byte) *pebble.IterOptions {
	return &pebble.IterOptions{LowerBound: []byte{kind}, UpperBound: []byte{kind + 1}}
}

// versionsFrom returns the bounds of the versions from a key on, or of all versions if the key is nil.
func versionsFrom(key []byte) *pebble.IterOptions {
	bounds := ofKind(keyVersion)
	if key != nil {
		bounds.LowerBound = key
	}
	return bounds
}

// get returns a copy of a key's value. It is nil only if there is no such key, or with an error.
func (s *Store) get(key []byte) ([]byte, error) {
	v, c, err := s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer c.Close()
	return append([]byte{}, v...), nil
}

// entries yields the keys and values of the index within bounds. They are valid only until the next iteration. If the
// index cannot be read, entries stops and sets *failed.
func (s *Store) entries(bounds *pebble.IterOptions, failed *error) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		it, err := s.db.NewIter(bounds)
		if err != nil {
			*failed = err
			return
		}
		defer it.Close()
		for ok := it.First(); ok; ok = it.Next() {
			if !yield(it.Key(), it.Value()) {
				return
			}
		}
		*failed = it.Error()
	}
}

// shards yields each shard in the index with all its records, and reports errors as entries does. The error of a
// malformed entry is passed to skipped; if skipped is nil, it ends the iteration.
func (s *Store) shards(skipped func(error), failed *error) iter.Seq2[rfs.ShardKey, []record] {
	return func(yield func(rfs.ShardKey, []record) bool) {
		var at rfs.ShardKey
		var recs []record
		for k, v := range s.entries(ofKind(keyVersion), failed) {
			key, r, err := appendEntry(nil, k, v)
			switch {
			case err != nil && skipped == nil:
				*failed = err
				return
			case err != nil:
				skipped(err)
				continue
			case key != at && len(recs) > 0:
				if !yield(at, recs) {
					return
				}
				recs = recs[:0]
			}
			at, recs = key, append(recs, r)
		}
		if *failed == nil && len(recs) > 0 {
			yield(at, recs)
		}
	}
}

// comparer extends Pebble's default comparer with a key prefix per shard, so that one Bloom filter entry covers all
// versions of a shard.
var comparer = func() *pebble.Comparer {
	c := *pebble.DefaultComparer
	c.Name = "rfs.chunkstore.1"
	c.Split = func(k []byte) int {
		if len(k) > shardPrefixLen && k[0] == keyVersion {
			return shardPrefixLen
		}
		return len(k)
	}
	// The successor of a shard's prefix is the next number of the same length. Pebble's default appends a byte, and
	// the resulting key would still belong to the same shard.
	c.ImmediateSuccessor = func(dst, prefix []byte) []byte {
		if len(prefix) != shardPrefixLen || prefix[0] != keyVersion {
			return pebble.DefaultComparer.ImmediateSuccessor(dst, prefix)
		}
		n := len(dst)
		dst = append(dst, prefix...)
		for i := len(dst) - 1; i >= n; i-- {
			if dst[i]++; dst[i] != 0 {
				break
			}
		}
		return dst
	}
	return &c
}()

// sharedCache is the block cache of all indexes of the process: `rfs dev` runs seven
// stores in one process.
var sharedCache = sync.OnceValue(func() *pebble.Cache { return pebble.NewCache(64 << 20) })

// openIndex opens the index in a directory of the store. A missing index is an error unless create is set, because an
// empty index would make all extents look free.
func (s *Store) openIndex(dir string, create bool) (err error) {
	cache, logger := s.o.IndexCache, indexLog{s.log, s.fail}
	if cache == nil {
		cache = sharedCache()
	}
	o := &pebble.Options{
		FS:                         &indexFS{FS: strictlog.FS{FS: s.o.FS.Pebble()}, s: s},
		Cache:                      cache,
		Comparer:                   comparer,
		FormatMajorVersion:         pebble.FormatColumnarBlocks,
		MemTableSize:               8 << 20,
		L0CompactionThreshold:      4,
		L0StopWritesThreshold:      24,
		LBaseMaxBytes:              32 << 20,
		CompactionConcurrencyRange: func() (int, int) { return 1, 2 },
		ErrorIfNotExists:           !create,
		Logger:                     logger,
		EventListener:              &pebble.EventListener{BackgroundError: func(err error) { logger.Fatalf("background: %v", err) }},
	}
	o.MaxOpenFiles, o.Experimental.FileCacheShards = indexFiles()
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	if err := s.syncManifests(dir); err != nil {
		return err
	}
	s.db, err = pebble.Open(s.path(dir), o)
	if failed := s.usable(); failed != nil && err == nil {
		err, s.db = errors.Join(failed, s.db.Close()), nil
	}
	return err
}

// syncManifests flushes what a killed process may have left of Pebble's last edit in the page cache. Pebble deletes
// tables on the word of that edit, and the store reuses its log.
func (s *Store) syncManifests(dir string) error {
	names, _ := s.o.FS.List(s.path(dir)) // Pebble reports a missing index
	for _, name := range names {
		if !strings.HasPrefix(name, "MANIFEST-") {
			continue
		}
		f, err := s.o.FS.Open(s.path(dir+"/"+name), vfs.ReadWrite)
		if err == nil {
			err = errors.Join(f.Sync(), f.Close(), s.o.FS.SyncDir(s.path(dir)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// indexLog is Pebble's logger. An error that is fatal to Pebble (it cannot write its log or manifest) fails only the
// store, because the process may serve other stores. A failed flush or compaction also fails the store, because Pebble
// would otherwise retry it forever in a tight loop.
type indexLog struct {
	log  *slog.Logger
	fail func(error)
}

func (l indexLog) Infof(format string, args ...any) {
	l.log.Debug("index: " + fmt.Sprintf(format, args...))
}

func (l indexLog) Errorf(format string, args ...any) {
	l.log.Error("index: " + fmt.Sprintf(format, args...))
}

func (l indexLog) Fatalf(format string, args ...any) {
	text := fmt.Sprintf("index: "+format, args...)
	for _, a := range args {
		if cause, ok := a.(error); ok {
			text = strings.TrimSuffix(text, ": "+cause.Error())
			if pebble.IsCorruptionError(cause) || vfs.Unreadable(cause) != "" {
				cause = fmt.Errorf("%w: %w", ErrBadIndex, cause)
			}
			l.fail(diskError(text, cause))
			return
		}
	}
	l.fail(errors.New(text))
}
