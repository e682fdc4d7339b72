package storetest

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"rfs"
	"rfs/chunkstore"
)

// RandomStep makes a random change to the model, and returns a function that makes the same change to a store. Tags
// are assigned in ascending order. A change that affects several shards adds one model state for each.
func RandomStep(rng *rand.Rand, m *Model, keys []rfs.ShardKey, tag *int, size int) func(*chunkstore.Store) error {
	key := keys[rng.IntN(len(keys))]
	vs := Visible(m.Now()[key])
	*tag++
	next := Tag(*tag)
	n := rng.IntN(20)
	switch {
	case n < 9:
		v, p := RandomVersion(rng, key, next, size, 4)
		m.Put(key, v, p)
		return func(s *chunkstore.Store) error { return s.Put(key, v, p, CRCs(key, v, p)) }
	case n == 18:
		below := Tag(max(*tag-rng.IntN(8), 1))
		for _, k := range m.Keys(key.Inode, key.Stripe) {
			m.DropWhere(k, func(v Stored) bool { return v.Tag.Less(below) })
		}
		return func(s *chunkstore.Store) error { return s.Trim(key.Inode, key.Stripe, below) }
	case n == 19 && rng.IntN(3) == 0:
		for _, k := range m.Keys(key.Inode, 0) {
			m.DropWhere(k, func(Stored) bool { return true })
		}
		return func(s *chunkstore.Store) error { return s.Delete(key.Inode) }
	case n == 19 || len(vs) == 0:
		return func(*chunkstore.Store) error { return nil }
	}
	v := vs[rng.IntN(len(vs))]
	switch prepared := v.State == chunkstore.Prepared; {
	case n == 15 && prepared:
		m.DropWhere(key, func(w Stored) bool { return w.Tag == v.Tag && w.Kind == v.Kind })
		return func(s *chunkstore.Store) error { return s.Abort(key, v.Tag, v.Kind) }
	case n == 16 && prepared:
		m.Retag(key, v.Tag, next)
		return func(s *chunkstore.Store) error { return s.Retag(key, v.Tag, next) }
	case n == 17:
		v.Version.Repair = true
		m.Put(key, v.Version, v.Payload)
		return func(s *chunkstore.Store) error {
			return s.Put(key, v.Version, v.Payload, CRCs(key, v.Version, v.Payload))
		}
	}
	m.Commit(key, v.Tag, v.Kind)
	return func(s *chunkstore.Store) error { return s.Commit(key, v.Tag, v.Kind) }
}

// Keys returns the shard keys for a random history. They span a few inodes, stripes and positions.
func Keys() (keys []rfs.ShardKey) {
	for i := range 12 {
		keys = append(keys, rfs.ShardKey{Inode: rfs.InodeID(i%2 + 1), Stripe: uint32(i / 4), Shard: uint8(i / 2 % 2 * 4)})
	}
	return keys
}

// After any history the store equals the model: while open, after it was opened
// again, and after its index was rebuilt. Check finds no problem.
func testRandomHistory(t *testing.T, o chunkstore.Options) {
	for seed := range uint64(4) {
		o := o
		o.Dir = fmt.Sprintf("%s/%d", o.Dir, seed)
		s := Open(t, o)
		rng := rand.New(rand.NewPCG(seed, 8))
		m, keys, tag := NewModel(), Keys(), 0
		for i := range 250 {
			if err := RandomStep(rng, m, keys, &tag, 30000)(s); err != nil {
				t.Fatalf("seed %d step %d: %v", seed, i, err)
			}
			if rng.IntN(10) == 0 {
				must(t, s.Sync(t.Context()))
			}
		}
		mustCompare(t, s, m, keys...)
		must(t, s.Close())
		mustCheck(t, o)
		s = Reopen(t, o)
		mustCompare(t, s, m, keys...)
		must(t, s.Close())
		if _, err := chunkstore.Rebuild(t.Context(), o, nil); err != nil {
			t.Fatal(err)
		}
		mustCheck(t, o)
		s = Reopen(t, o)
		if s.Clean() {
			t.Error("clean after a rebuild")
		}
		mustCompare(t, s, m, keys...)
		must(t, s.Close())
	}
}

func mustCheck(t testing.TB, o chunkstore.Options) {
	t.Helper()
	rep, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{Data: true})
	must(t, err)
	if !rep.OK() {
		t.Fatalf("check: %+v", rep)
	}
}

// Writers, readers, syncs and deletes work on the same shards at once. Readers see each
// write whole or not at all, and at the end no space is lost.
func testConcurrent(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	const shards, writers, rounds = 3, 4, 30
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for i := range rounds {
				if err := overwrite(s, rfs.ShardKey{Inode: 1, Stripe: uint32(i % shards)}, i*writers+w+1); err != nil {
					t.Errorf("writer %d: %v", w, err)
					return
				}
			}
		})
		wg.Go(func() {
			buf := make([]byte, 70000)
			for i := range rounds * 3 {
				key := rfs.ShardKey{Inode: 1, Stripe: uint32(i % shards)}
				res, err := s.Read(key, chunkstore.ReadAt{N: 70000}, buf)
				if err == nil && res.N > 0 && bytes.Count(buf[:res.N], buf[:1]) != res.N {
					err = errors.New("bytes of two writes")
				}
				if err != nil {
					t.Errorf("reader: %v", err)
					return
				}
			}
		})
	}
	wg.Go(func() {
		for range rounds {
			if err := errors.Join(s.Sync(t.Context()), s.Delete(2)); err != nil {
				t.Error(err)
			}
		}
	})
	wg.Wait()
	must(t, errors.Join(s.Delete(1), s.Delete(2)))
	wantUsed(t, s, "space is lost", 0)
}

// overwrite puts and commits a full version of a shard, and a shard of another inode.
func overwrite(s *chunkstore.Store, key rfs.ShardKey, n int) error {
	p := bytes.Repeat([]byte{byte(n)}, 66000)
	v := full(len(p), Tag(n))
	err := s.Put(key, v, p, CRCs(key, v, p))
	if err == nil {
		err = s.Commit(key, v.Tag, v.Kind)
	}
	if err != nil && !errors.Is(err, rfs.ErrStaleTag) {
		return err
	}
	other := rfs.ShardKey{Inode: 2, Stripe: uint32(n)}
	v.Length = 100
	return s.Put(other, v, p[:100], CRCs(other, v, p[:100]))
}
