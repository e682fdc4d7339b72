package chunkstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"rfs"
)

// hashShard returns a 32-bit hash of the key.
func hashShard(key rfs.ShardKey) uint64 {
	return (uint64(key.Inode)*0x9e3779b97f4a7c15 ^ (uint64(key.Stripe)<<8|uint64(key.Shard))*0xff51afd7ed558ccd) >> 32
}

// lockKey locks the shard against other changes.
func (s *Store) lockKey(key rfs.ShardKey) *sync.Mutex {
	mu := &s.keys[hashShard(key)%uint64(len(s.keys))]
	mu.Lock()
	return mu
}

// Put stores a version of a shard, as Prepared unless v.State is Complete. The payload is v.PayloadLen() bytes long,
// and crcs are in the order of Version.CRCs; the caller must have verified them. A large payload in memory aligned to
// 4 KiB bypasses the page cache. The version is durable after the next Sync.
//
// If the version is already stored, Put does nothing unless v.Repair is set. It returns rfs.ErrStaleTag for a tag
// below a complete Full version, or below the floor of a Trim.
func (s *Store) Put(key rfs.ShardKey, v Version, payload []byte, crcs []uint32) error {
	if err := v.check(key, len(payload), len(crcs)); err != nil {
		return err
	}
	err := s.againAfterSync(func() error { return s.put(key, v, payload, crcs) })
	if errors.Is(err, errPending) {
		return fmt.Errorf("chunkstore: put %v %v: %w", key, v.Tag, rfs.ErrNoSpace)
	}
	return err
}

// againAfterSync calls change. If change returns errPending, it runs a Sync and retries once.
func (s *Store) againAfterSync(change func() error) error {
	if err := change(); !errors.Is(err, errPending) {
		return err
	}
	if err := s.Sync(context.Background()); err != nil {
		return err
	}
	return change()
}

// errPending means that a change needs an extent or a key that the next Sync frees.
var errPending = errors.New("waits for a sync")

func (s *Store) put(key rfs.ShardKey, v Version, payload []byte, crcs []uint32) error {
	if err := s.awaitLog(); err != nil {
		return err
	}
	defer s.lockKey(key).Unlock()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	if err := s.loadFor(w, key, v.Tag, v.Kind); err != nil {
		return err
	}
	if b := base(w.live); b != nil {
		switch c := v.Tag.Compare(b.tag()); {
		case c < 0:
			return fmt.Errorf("chunkstore: put %v %v: below %v: %w", key, v.Tag, b.tag(), rfs.ErrStaleTag)
		case c == 0 && v.Kind == Partial:
			return nil // folded already
		}
	}
	old := find(w.live, v.Tag, v.Kind)
	if old != nil && !v.Repair {
		return nil
	}
	if s.isCondemned(key, v.Tag, v.Kind) {
		return errPending
	}
	return s.writeVersion(w, key, v, payload, crcs, old)
}

// writeVersion writes a version that Put has admitted. The key's lock is held:
//
//	allocate an extent; write the payload; flush it if it replaces a bad copy
//	under the shared barrier: take a seq, write the checksums or the header, log the change and apply it
//
// A Sync takes the barrier exclusively, so it sees each change whole or not at all.
func (s *Store) writeVersion(w *scratch, key rfs.ShardKey, v Version, payload []byte, crcs []uint32, old record) error {
	if v.State == 0 {
		v.State = Prepared
	}
	if old != nil && old.complete() {
		v.State = Complete
	}
	v.payload = uint32(len(payload))
	// Versions without payload may use the reserve, because they come from truncations, which free space.
	ext, err := s.allocate(len(payload), recordLen(len(v.Segments), len(crcs)), v.Fold || v.Repair || v.Owed || len(payload) == 0)
	if err != nil {
		return fmt.Errorf("chunkstore: put %v %v: %w", key, v.Tag, err)
	}
	v.ext = ext
	if err := s.writePayload(w, ext, payload); err != nil {
		err = s.writeFailed("put "+key.String(), err)
		if errors.Is(err, rfs.ErrNoSpace) || errors.Is(err, rfs.ErrReadOnly) {
			s.unallocate(ext)
		} // Otherwise the extent may be damaged. It stays allocated until the store is reopened.
		return err
	}
	if old != nil && len(payload) > 0 {
		// The index is about to forget the old copy, which may have been synced and have
		// mostly good blocks. The new copy must be durable first.
		if err := s.segment(ext.Segment).data.sync(); err != nil {
			return s.failWith("flush", err)
		}
	}
	return s.indexVersion(w, key, v, payload, crcs, old)
}

// indexVersion adds a version to the index whose payload is in its extent.
func (s *Store) indexVersion(w *scratch, key rfs.ShardKey, v Version, payload []byte, crcs []uint32, old record) error {
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	if err := s.aboveFloor(key, v.Tag); err != nil {
		s.unallocate(v.ext)
		return err
	}
	v.seq = s.seq.Add(1)
	w.rec = appendRecord(w.rec[:0], &v, crcs)
	if !s.hasHeaders() {
		w.rec = record(w.rec).toFormat2(v.ext)
	}
	c := w.newChange()
	if err := cmp.Or(s.writeHeader(w, key, w.rec), s.storeSums(c, key, w.rec)); err != nil {
		s.unallocate(v.ext)
		return err
	}
	unflushed := s.securePayload(c, key, w.rec, payload)
	c.setVersion(key, w.rec)
	c.blocks(opTake, v.ext)
	if old != nil {
		c.blocks(opFree, old.extent())
	}
	if !slices.ContainsFunc(w.live, func(r record) bool { return r.pool() == v.Pool && r.slot() == v.Slot }) {
		w.key = appendSlotKey(w.key[:0], v.Pool, v.Slot, key)
		c.set(w.key, nil)
	}
	if err := s.changeShard(key, w.rec, c); err != nil {
		return err
	}
	if len(payload) > 0 {
		unflushed.add(s.segment(v.ext.Segment).data)
	}
	if old != nil {
		s.queueDrops(drop{ext: old.extent().Clone()})
	}
	if v.Kind == Full && v.State == Complete {
		s.supersede(key, w.live, v.Tag)
	}
	s.stats.puts.Add(1)
	s.stats.putBytes.Add(int64(v.payload))
	return nil
}

// securePayload decides how the next Sync makes a written payload durable: by a copy in the log, which it adds to c, or
// by flushing the segment, which costs nothing on tmpfs. It returns the set to which the segment must be added.
func (s *Store) securePayload(c *change, key rfs.ShardKey, r record, payload []byte) *dirtySet {
	j := s.journal.Load()
	if j == nil || !s.OnDisk() || len(payload) == 0 || !j.takesPayload(len(payload)) {
		return &s.dirty
	}
	c.copyOf(opPayload, key, r, payload)
	return &j.covered
}

// writeFailed counts a failed write of a payload or header, and wraps the error for the store's caller.
func (s *Store) writeFailed(op string, err error) error {
	s.stats.writeErrors.Add(1)
	err = diskError(op, err)
	if errors.Is(err, rfs.ErrNoSpace) {
		s.allocMu.Lock()
		s.diskFull = true
		s.allocMu.Unlock()
	}
	return err
}
