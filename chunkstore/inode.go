package chunkstore

import (
	"errors"
	"iter"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
)

// Trim drops the inode's versions that are older than tag, in all stripes with a number >= from. It records a floor,
// so that Put refuses such versions from now on. An interrupted Trim can be repeated.
func (s *Store) Trim(inode rfs.InodeID, from uint32, tag rfs.Tag) error {
	if err := s.usable(); err != nil {
		return err
	}
	if err := s.setFloor(inode, from, tag); err != nil {
		return err
	}
	return s.eachShard(inode, from, func(key rfs.ShardKey) error {
		return s.dropWhere(key, func(r, _ record) bool { return r.tag().Less(tag) })
	})
}

// Folds lists the stripes with a number >= from that have a folded version newer than tag. Such a version may contain
// bytes written before tag, which Trim can no longer drop. The parameter most limits the length of the list.
func (s *Store) Folds(inode rfs.InodeID, from uint32, tag rfs.Tag, most int) (stripes []uint32, err error) {
	if err := s.usable(); err != nil {
		return nil, err
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	err = s.eachShard(inode, from, func(key rfs.ShardKey) error {
		if err := s.load(w, key); err != nil {
			return err
		}
		above := func(r record) bool { return r.fold() && tag.Less(r.tag()) }
		if n := len(stripes); slices.ContainsFunc(w.live, above) && (n == 0 || stripes[n-1] != key.Stripe) {
			stripes = append(stripes, key.Stripe)
		}
		if len(stripes) == most {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return stripes, err
}

var errEnough = errors.New("enough found")

// Delete drops all shards of an inode, one at a time. An interrupted Delete can be repeated. Later Syncs free the
// space, and may begin to do so while Delete is still running. An inode without shards is not an error.
func (s *Store) Delete(inode rfs.InodeID) error {
	if err := s.usable(); err != nil {
		return err
	}
	if err := s.eachShard(inode, 0, s.DropShard); err != nil {
		return err
	}
	return s.clearFloors(inode)
}

// inodeBounds returns the key range of an inode's versions, starting at the given stripe. The upper bound is a bare
// prefix, as Pebble's NextPrefix requires.
func inodeBounds(inode rfs.InodeID, from uint32) *pebble.IterOptions {
	o := &pebble.IterOptions{
		LowerBound: appendShardPrefix(nil, rfs.ShardKey{Inode: inode, Stripe: from}),
		UpperBound: []byte{keyVersion + 1},
	}
	if inode++; inode != 0 {
		o.UpperBound = be.AppendUint64([]byte{keyVersion}, uint64(inode))
	}
	return o
}

// eachShard calls f for each stored shard of an inode, starting at the given stripe.
func (s *Store) eachShard(inode rfs.InodeID, from uint32, f func(rfs.ShardKey) error) error {
	it, err := s.db.NewIter(inodeBounds(inode, from))
	if err != nil {
		return badIndex(s.o.Dir, err)
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.NextPrefix() {
		key, _, _, err := parseVersionKey(it.Key())
		if err != nil {
			return badIndex(s.o.Dir, err)
		}
		if err := f(key); err != nil {
			return err
		}
	}
	return badIndex(s.o.Dir, it.Error())
}

// Extent returns the file size that this target's versions of the inode imply, complete or not. The result is a lower
// bound: a Full parity shard is as long as the longest data shard but does not say which one that is, so Extent
// assumes the first.
func (s *Store) Extent(inode rfs.InodeID, layout rfs.Layout) (int64, error) {
	if err := s.usable(); err != nil {
		return 0, err
	}
	if err := layout.Validate(); err != nil {
		return 0, err
	}
	it, err := s.db.NewIter(inodeBounds(inode, 0))
	if err != nil {
		return 0, badIndex(s.o.Dir, err)
	}
	defer it.Close()
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	var reach int64
	for ok := it.Last(); ok; {
		key, _, _, err := parseVersionKey(it.Key())
		if err != nil {
			return 0, badIndex(s.o.Dir, err)
		}
		if reach > 0 && reach > int64(key.Stripe+1)*layout.StripeSize() {
			break // earlier stripes cannot raise the result
		}
		if err := s.load(w, key); err != nil {
			return 0, err
		}
		if in := reachOf(w.live, key, layout); in > 0 {
			reach = max(reach, int64(key.Stripe)*layout.StripeSize()+in)
		}
		w.key = appendShardPrefix(w.key[:0], key)
		ok = it.SeekLT(w.key)
	}
	if err := it.Error(); err != nil {
		return 0, badIndex(s.o.Dir, err)
	}
	return reach, nil
}

// reachOf returns the offset in the stripe at which the data of recs ends. The records must be sorted. Trailing zero
// segments do not count, because truncations write them.
func reachOf(recs []record, key rfs.ShardKey, layout rfs.Layout) (end int64) {
	var ends [math.MaxUint8 + 1]uint32 // by data shard
	own := key.Shard
	if own >= layout.K {
		own = 0
	}
	for _, r := range recs {
		if r.kind() == Full {
			ends[own] = max(ends[own], r.length())
		}
		for i := range r.segments() {
			switch g := r.segment(i); {
			case g.Shard >= layout.K:
			case !g.Zero:
				ends[g.Shard] = max(ends[g.Shard], g.End())
			case r.complete() && g.End() >= ends[g.Shard]:
				ends[g.Shard] = min(ends[g.Shard], g.Off)
			}
		}
	}
	for i, n := range ends[:layout.K] {
		if n > 0 {
			end = max(end, layout.StripeOffset(uint8(i), n-1)+1)
		}
	}
	return end
}

// A Shard is the key of a shard and its versions, as Versions returns them.
type Shard struct {
	Key      rfs.ShardKey
	Versions []Version
}

// Scan yields the shards of a slot in key order, starting at the given key. It loads a shard's versions only when it
// reaches that shard, and stops at the first error.
func (s *Store) Scan(pool rfs.PoolID, slot rfs.SlotID, from rfs.ShardKey) iter.Seq2[Shard, error] {
	return s.scan(pool, slot, from, ^rfs.InodeID(0))
}

// ScanInode is like Scan, but yields only the shards of from.Inode. It spends no time on the tombstones of later
// inodes.
func (s *Store) ScanInode(pool rfs.PoolID, slot rfs.SlotID, from rfs.ShardKey) iter.Seq2[Shard, error] {
	return s.scan(pool, slot, from, from.Inode)
}

func (s *Store) scan(pool rfs.PoolID, slot rfs.SlotID, from rfs.ShardKey, last rfs.InodeID) iter.Seq2[Shard, error] {
	return func(yield func(Shard, error) bool) {
		if err := s.usable(); err != nil {
			yield(Shard{}, err)
			return
		}
		end := append(appendSlotKey(nil, pool, slot, rfs.ShardKey{Inode: last, Stripe: ^uint32(0), Shard: 255}), 0)
		var failed error
		for entry := range s.entries(&pebble.IterOptions{LowerBound: appendSlotKey(nil, pool, slot, from), UpperBound: end}, &failed) {
			key, err := parseSlotKey(entry)
			if err != nil {
				yield(Shard{}, badIndex(s.o.Dir, err))
				return
			}
			vs, err := s.Versions(key)
			if err != nil {
				yield(Shard{}, err)
				return
			}
			if len(vs) > 0 && !yield(Shard{Key: key, Versions: vs}, nil) {
				return
			}
		}
		if failed != nil {
			yield(Shard{}, badIndex(s.o.Dir, failed))
		}
	}
}
