package state

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// catalog owns the lists of snapshots, one for each account.
//
//	CreateSnapshot -> writers yield -> EndPause -> taken -> the targets flush -> SnapshotsSynced -> ready
//	RemoveSnapshot -> DropVersions, ... -> gone
type catalog struct {
	*store
	policies *policies

	sets    map[rfs.InodeID]*metapb.SnapshotSet // by account
	tags    map[uint32]rfs.InodeID              // the account of each snapshot
	changed map[rfs.InodeID]struct{}            // sets that the batch has changed
}

func (c *catalog) load(r reader) error {
	c.sets, c.tags, c.changed = map[rfs.InodeID]*metapb.SnapshotSet{}, map[uint32]rfs.InodeID{}, map[rfs.InodeID]struct{}{}
	return r.loadAll(loader{kSnapshots, func(k, v []byte) error {
		set := new(metapb.SnapshotSet)
		err := decodeMessage(v, set)
		for _, s := range set.GetAll() {
			c.tags[s.GetTag()] = inoAt(k)
		}
		c.sets[inoAt(k)] = set
		return err
	}})
}

// setOf returns the set of an account and marks it as changed. It creates the set if necessary.
func (c *catalog) setOf(t *Tx, account rfs.InodeID) *metapb.SnapshotSet {
	if c.sets[account] == nil {
		c.sets[account] = &metapb.SnapshotSet{Account: uint64(account)}
	}
	c.touch(t, account)
	return c.sets[account]
}

// touch marks the set of an account as changed.
func (c *catalog) touch(t *Tx, account rfs.InodeID) {
	c.changed[account], t.effects.Queued = struct{}{}, true
}

// flush stores the sets that the batch has changed, and deletes those that have ended.
func (c *catalog) flush(t *Tx) {
	c.dropEnded()
	for account := range c.changed {
		if set := c.sets[account]; set != nil {
			t.setMessage(keyOf(t.half, kSnapshots).ino(account), set)
		} else {
			t.del(keyOf(t.half, kSnapshots).ino(account))
		}
	}
	clear(c.changed)
}

func (c *catalog) dropEnded() {
	for account := range c.changed {
		if set := c.sets[account]; len(set.GetAll()) == 0 && set.GetRule() == nil && set.GetFailure() == "" && set.GetBegan() == 0 && len(set.GetEvictions()) == 0 {
			delete(c.sets, account)
		}
	}
}

// hold adjusts the count of bytes that only an account's snapshots keep alive.
func (c *catalog) hold(account rfs.InodeID, bytes int64) {
	if set := c.sets[account]; set != nil && bytes != 0 {
		set.Held += bytes
		c.changed[account] = struct{}{}
	}
}

// newest returns the snapshot under which changes in an account save their old values. Its index is 0 if there is
// none. It may be a removed snapshot, as long as an older one still needs its versions.
func (c *catalog) newest(account rfs.InodeID) moment {
	m, needed := moment{account: home(account)}, false
	for _, s := range slices.Backward(c.sets[m.account].GetAll()) {
		m.index = max(m.index, s.GetIndex())
		if needed = s.GetIndex() > 0 && !s.GetRemoved(); needed {
			break
		}
	}
	if !needed {
		m.index = 0
	}
	return m
}

// hasSnapshots reports whether an account has a snapshot that is not removed.
func (c *catalog) hasSnapshots(account rfs.InodeID) bool {
	return slices.ContainsFunc(c.sets[home(account)].GetAll(), func(s *metapb.Snapshot) bool { return !s.GetRemoved() })
}

func isReadable(s *metapb.Snapshot) bool { return s.GetReady() && !s.GetRemoved() }

// withTag returns a snapshot and its set, or nil.
func (c *catalog) withTag(tag uint32) (*metapb.SnapshotSet, *metapb.Snapshot) {
	set := c.sets[c.tags[tag]]
	if i := slices.IndexFunc(set.GetAll(), func(s *metapb.Snapshot) bool { return s.GetTag() == tag }); i >= 0 {
		return set, set.GetAll()[i]
	}
	return nil, nil
}

// momentOf returns the snapshot with a tag, or nil if it cannot be read.
func (c *catalog) momentOf(tag uint32) *moment {
	if set, s := c.withTag(tag); isReadable(s) {
		return &moment{rfs.InodeID(set.GetAccount()), s.GetIndex()}
	}
	return nil
}

// named returns the snapshot of a set that has a name and is not removed, or nil.
func named(set *metapb.SnapshotSet, name []byte) *metapb.Snapshot {
	for _, s := range set.GetAll() {
		if !s.GetRemoved() && bytes.Equal(s.GetName(), name) {
			return s
		}
	}
	return nil
}

// freeTag returns a tag that no snapshot has, or 0. It starts the search at the Raft index, so that a tag is rarely
// reused soon after its snapshot was removed.
func (c *catalog) freeTag(index uint64) uint32 {
	const tags = attr.LastTag - attr.FirstTag + 1
	for i := range uint64(tags) {
		if tag := attr.FirstTag + uint32((index+i)%tags); c.tags[tag] == 0 {
			return tag
		}
	}
	return 0
}

// forget deletes the i-th snapshot of an account, which must have no versions.
func (c *catalog) forget(account rfs.InodeID, i int) {
	set := c.sets[account]
	delete(c.tags, set.GetAll()[i].GetTag())
	set.All = slices.Delete(set.All, i, i+1)
}

// end removes the snapshots, the rule and the policy of an account that ends.
func (c *catalog) end(t *Tx, account rfs.InodeID) {
	c.policies.put(t, account, nil)
	set := c.sets[account]
	if set == nil {
		return
	}
	for _, s := range set.GetAll() {
		s.Removed = true
	}
	c.sets[account] = &metapb.SnapshotSet{Account: set.GetAccount(), All: set.GetAll(), Held: set.GetHeld()}
	c.touch(t, account)
}

// described returns a copy of an account's set, with its bound and its policy.
func (s *Machine) described(account rfs.InodeID) *metapb.SnapshotSet {
	set := proto.CloneOf(cmp.Or(s.catalog.sets[account], &metapb.SnapshotSet{Account: uint64(account)}))
	if set.Bound = s.snapshots.bound(account); s.cluster.has(placement.Version7) {
		set.Policy = s.policies.stored.Of(account)
	}
	return set
}

// SnapshotSets returns copies of the sets for which want is true. want must not keep its argument, which lacks the
// bound and the policy.
func (s *Machine) SnapshotSets(want func(set *metapb.SnapshotSet, bound int64) bool) (all []*metapb.SnapshotSet) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for account, set := range s.catalog.sets {
		if want(set, s.snapshots.bound(account)) {
			all = append(all, s.described(account))
		}
	}
	slices.SortFunc(all, func(a, b *metapb.SnapshotSet) int { return cmp.Compare(a.GetAccount(), b.GetAccount()) })
	return all
}
