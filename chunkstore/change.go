package chunkstore

import (
	"cmp"
	"encoding/binary"
	"iter"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/chunkstore/internal/space"
)

// A change is a list of encoded ops that take effect together. It is an entry of the log or of the catalog. The package
// doc lists the ops. Each op states a result and not a difference, so replaying it does no harm.
type change []byte

// The kinds of ops. They are stored on disk.
const (
	opSet         = 1
	opDelete      = 2
	opDeleteRange = 3
	opTake        = 4
	opFree        = 5
	opPayload     = 6
	opSums        = 7
	opFollows     = 8
	opCovers      = 9
)

type op struct {
	kind       byte
	key, value []byte
}

// ofVersion reports whether the op sets or deletes the index entry of a version.
func (o op) ofVersion() bool {
	return (o.kind == opSet || o.kind == opDelete) && len(o.key) == versionKeyLen && o.key[0] == keyVersion
}

func (c *change) add(kind byte, key, value []byte) {
	b := binary.AppendUvarint(append(*c, kind, byte(len(key))), uint64(len(value)))
	*c = append(append(b, key...), value...)
}

func (c *change) set(key, value []byte) { c.add(opSet, key, value) }
func (c *change) delete(key []byte)     { c.add(opDelete, key, nil) }

// blocks adds an opTake or opFree for each run of an extent.
func (c *change) blocks(kind byte, e space.Extent) {
	for r := range e.Runs() {
		c.add(kind, be.AppendUint32(make([]byte, 0, 4), e.Segment), r.Append(make([]byte, 0, space.RunSize)))
	}
}

// setVersion stores a record in the index.
func (c *change) setVersion(key rfs.ShardKey, r record) {
	c.set(appendVersionKey(make([]byte, 0, versionKeyLen), key, r.tag(), r.kind()), r.indexValue(make([]byte, 0, 256)))
}

// deleteVersion removes a record from the index, and adds its blocks to the stored free lists.
func (c *change) deleteVersion(key rfs.ShardKey, r record) {
	c.delete(appendVersionKey(make([]byte, 0, versionKeyLen), key, r.tag(), r.kind()))
	c.blocks(opFree, r.extent())
}

// copyOf adds an opPayload or opSums. It names the version by its seq, which outlasts a Retag.
func (c *change) copyOf(kind byte, key rfs.ShardKey, r record, p []byte) {
	c.add(kind, be.AppendUint64(appendShardPrefix(make([]byte, 0, shardPrefixLen+8), key), r.seq()), p)
}

// ops yields the ops. If c is malformed, the last one has kind 0.
func (c change) ops() iter.Seq[op] {
	return func(yield func(op) bool) {
		for len(c) > 0 {
			var o op
			if o, c = c.first(); !yield(o) {
				return
			}
		}
	}
}

func (c change) first() (op, change) {
	n, i := binary.Uvarint(c[min(2, len(c)):])
	if i <= 0 || n > uint64(len(c)) || 2+i+int(c[1])+int(n) > len(c) {
		return op{}, nil
	}
	value := c[2+i+int(c[1]):]
	return op{c[0], c[2+i:][:c[1]], value[:n]}, value[n:]
}

// wellFormed reports whether an op from the disk has the lengths of its kind.
func (o op) wellFormed() bool {
	switch o.kind {
	case opSet, opDelete, opDeleteRange:
		return len(o.key) > 0
	case opTake, opFree:
		return len(o.key) == 4 && len(o.value) == space.RunSize
	case opPayload, opSums:
		return len(o.key) == shardPrefixLen+8
	case opFollows:
		return len(o.value) == 4
	case opCovers:
		return len(o.key) == 4 && len(o.value) == 8
	}
	return false
}

// applyToShard applies a change of a shard's records, and keeps readers from caching them meanwhile.
func (s *Store) applyToShard(key rfs.ShardKey, c change) error {
	x := s.records.of(key)
	x.beginChange()
	defer x.endChange()
	return s.apply(c)
}

// apply logs a change and writes it to the index. It is durable after the next Sync. The caller holds the barrier, and
// a lock that orders the changes of each key, so that the log and the index see them in the same order.
func (s *Store) apply(c change) (err error) {
	var end logEnd
	if j := s.journal.Load(); j != nil {
		if end, err = j.append(c); err != nil {
			return s.failWith("write log", err)
		}
	}
	if err := s.writeIndexAt(c, end); err != nil {
		return s.failWith("write index", err)
	}
	s.unsettled.follow(c)
	s.changes.Add(1)
	return nil
}

// writeIndex applies the ops of c that concern the index, without logging them.
func (s *Store) writeIndex(c change) error { return s.writeIndexAt(c, 0) }

// writeIndexAt also stores the end of the log, unless it is 0. Open can then tell that the log has lost changes which
// the index has. Their blocks would count as free.
func (s *Store) writeIndexAt(c change, end logEnd) error {
	b := s.db.NewBatch()
	defer b.Close()
	if end != 0 {
		_ = b.Set(loggedKey, be.AppendUint64(make([]byte, 0, 8), uint64(end)), nil)
	}
	for o := range c.ops() {
		switch o.kind {
		case opSet:
			_ = b.Set(o.key, o.value, nil)
		case opDelete:
			_ = b.Delete(o.key, nil)
		case opDeleteRange:
			_ = b.DeleteRange(o.key, o.value, nil)
		}
	}
	return cmp.Or(s.db.Apply(b, pebble.NoSync), s.usable())
}
