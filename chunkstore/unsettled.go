package chunkstore

import (
	"iter"
	"maps"
	"slices"
	"sync"

	"rfs"
)

// unsettled knows the prepared versions in the index, and the highest clock value of any version, so that nobody has
// to scan for them.
type unsettled struct {
	mu       sync.Mutex
	versions map[[versionKeyLen]byte]struct{}
	clock    uint64
}

// follow takes note of a change of the index.
func (u *unsettled) follow(c change) {
	for o := range c.ops() {
		if o.ofVersion() {
			u.note([versionKeyLen]byte(o.key), o.kind == opDelete || isCompleteValue(o.value))
		}
	}
}

func (u *unsettled) note(version [versionKeyLen]byte, settled bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.clock = max(u.clock, be.Uint64(version[shardPrefixLen:]))
	if settled {
		delete(u.versions, version)
	} else {
		u.versions[version] = struct{}{}
	}
}

func (u *unsettled) list() (versions [][versionKeyLen]byte, clock uint64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Collect(maps.Keys(u.versions)), u.clock
}

// shardsOf returns the shards of some versions, in order and each once.
func shardsOf(versions [][versionKeyLen]byte) []rfs.ShardKey {
	keys := make([]rfs.ShardKey, len(versions))
	for i := range versions {
		keys[i] = parseShardPrefix(versions[i][:])
	}
	slices.SortFunc(keys, rfs.ShardKey.Compare)
	return slices.Compact(keys)
}

// Unsettled yields the shards that have a Prepared version, in key order, and stops at the first error. Its cost does
// not depend on the number of other shards.
func (s *Store) Unsettled() iter.Seq2[Shard, error] {
	return func(yield func(Shard, error) bool) {
		versions, _ := s.unsettled.list()
		for _, key := range shardsOf(versions) {
			vs, err := s.Versions(key)
			if err != nil {
				yield(Shard{}, err)
				return
			}
			if slices.ContainsFunc(vs, func(v Version) bool { return v.State == Prepared }) && !yield(Shard{key, vs}, nil) {
				return
			}
		}
	}
}
