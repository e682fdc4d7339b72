package fsck

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sort"
	"sync/atomic"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// Clones and snapshots share sealed objects (attr.Shared). Damage to a stripe of such an object is reported for each
// file that has bytes in that stripe.

// shared is the metadata about objects that do not simply belong to the inode with the same number.
type shared struct {
	references *spill[reference] // sorted by object, with the owner's reference first
	counts     *spill[count]     // sorted by object
	sums       *spill[sum]       // sorted by file
	listed     stripeSet         // the stripes that targets have of the referenced objects in the current part
	// lostSharer is true if a missing inode had shared data. Any orphaned object might then belong to that file.
	lostSharer bool
}

type reference struct {
	state.Reference
	seen uint32 // in an object's first reference: 1 + its pool, once a target has a shard of it
}

// isOwner reports whether the reference is from a live file, not one in a snapshot, to the object that it writes to.
func (r *reference) isOwner() bool { return r.Own && r.Account == 0 }

// A count is a reference count from an object's record. It covers either the live files or the snapshots of one
// account.
type count struct {
	object, account rfs.InodeID
	refs            int64
}

// A sum is either the length of one extent of a file, or the total of all extents that the file's inode claims.
type sum struct {
	file       rfs.InodeID
	said, have int64
}

func (s *shared) addReference(r state.Reference) error {
	if !r.Own && r.Account == 0 {
		if err := s.sums.add(&sum{file: r.File, have: r.Len}); err != nil {
			return err
		}
	}
	return s.references.add(&reference{Reference: r})
}

func (s *shared) sealShared() error {
	err := errors.Join(s.references.seal(), s.counts.seal(), s.sums.seal())
	rank := func(r *reference) int {
		if r.isOwner() {
			return 0
		}
		return 1
	}
	slices.SortFunc(s.references.all, func(a, b reference) int {
		return cmp.Or(cmp.Compare(a.Object, b.Object), rank(&a)-rank(&b), cmp.Compare(a.Account, b.Account), cmp.Compare(a.File, b.File), cmp.Compare(a.Off, b.Off))
	})
	slices.SortFunc(s.sums.all, func(a, b sum) int { return cmp.Compare(a.file, b.file) })
	return err
}

// between returns the elements of a sorted list whose keys are in [first, end).
func between[T any](all []T, key func(*T) rfs.InodeID, first, end rfs.InodeID) []T {
	all = all[sort.Search(len(all), func(i int) bool { return key(&all[i]) >= first }):]
	return all[:sort.Search(len(all), func(i int) bool { return key(&all[i]) >= end })]
}

// runs splits a sorted list into runs of elements with equal keys.
func runs[T any](all []T, key func(*T) rfs.InodeID) iter.Seq2[rfs.InodeID, []T] {
	return func(yield func(rfs.InodeID, []T) bool) {
		for i, end := 0, 0; i < len(all); i = end {
			for end < len(all) && key(&all[end]) == key(&all[i]) {
				end++
			}
			if !yield(key(&all[i]), all[i:end]) {
				return
			}
		}
	}
}

func (r *reference) key() rfs.InodeID { return r.Object }
func (c *count) key() rfs.InodeID     { return c.object }
func (s *sum) key() rfs.InodeID       { return s.file }

func (s *shared) referencesTo(object rfs.InodeID) []reference {
	return between(s.references.all, (*reference).key, object, object+1)
}

func (s *shared) recordOf(object rfs.InodeID) []count {
	return between(s.counts.all, (*count).key, object, object+1)
}

// ownerOf returns the inode that owns the object, or nil.
func (n *names) ownerOf(object rfs.InodeID) *inode {
	if x := n.find(object); x != nil && !x.has(isMoved) {
		return x
	}
	if all := n.referencesTo(object); len(all) > 0 && all[0].isOwner() {
		return n.find(all[0].File)
	}
	return nil
}

// sharersOf yields the readable references to a byte range of an object, except the owner's.
func (s *shared) sharersOf(object rfs.InodeID, in attr.Range) iter.Seq[*reference] {
	return func(yield func(*reference) bool) {
		all := s.referencesTo(object)
		for i := range all {
			if r := &all[i]; !r.isOwner() && r.File != 0 && r.At < in.To && in.From < r.At+r.Len && !yield(r) {
				return
			}
		}
	}
}

// seeShared notes that a target has a stripe of an object. It reports whether the object has a reference or a record.
func (s *shared) seeShared(pool rfs.PoolID, object rfs.InodeID, stripe uint32) bool {
	all := s.referencesTo(object)
	if len(all) > 0 {
		atomic.StoreUint32(&all[0].seen, 1+uint32(pool))
		s.listed.add(object, stripe)
	}
	return len(all) > 0 || len(s.recordOf(object)) > 0
}

// checkExtents compares the total length of each file's extents with the count in its inode.
func (c *checker) checkExtents() {
	n := c.names
	for file, all := range runs(n.sums.all, (*sum).key) {
		f := Finding{Kind: WrongExtents, Inode: file}
		for _, x := range all {
			f.Have, f.Want = f.Have+x.said, f.Want+x.have
		}
		if f.Have != f.Want && n.missing[file] == nil {
			c.report.add(new(f))
		}
	}
	for file, left := range n.missing {
		left.shared = len(between(n.sums.all, (*sum).key, file, file+1)) > 0 || len(n.recordOf(file)) > 0 || len(n.referencesTo(file)) > 0
		n.lostSharer = n.lostSharer || left.shared
	}
}

// checkReferences compares the recorded reference counts of objects with the actual references.
func (c *checker) checkReferences() {
	n := c.names
	for object, record := range runs(n.counts.all, (*count).key) {
		said, have := map[rfs.InodeID]int64{}, n.countReferences(object)
		for _, x := range record {
			said[x.account] = x.refs
			have[x.account] += 0
		}
		for _, account := range slices.Sorted(maps.Keys(have)) {
			if said[account] != have[account] {
				c.report.add(&Finding{Kind: WrongReferences, Inode: n.userOf(object), Object: object, Have: said[account], Want: have[account]})
				break
			}
		}
	}
	for object, all := range runs(n.references.all, (*reference).key) {
		if len(all) == 1 && all[0].isOwner() || len(n.recordOf(object)) > 0 {
			continue
		}
		f := &Finding{Kind: NoRecord, Inode: n.userOf(object), Object: object}
		for _, refs := range n.countReferences(object) {
			f.Want += refs
		}
		c.report.add(f)
	}
}

// countReferences returns the reference counts, by account, that the object's record should contain.
func (n *names) countReferences(object rfs.InodeID) map[rfs.InodeID]int64 {
	refs := map[rfs.InodeID]int64{}
	if x := n.find(object); x != nil && !x.has(isMoved) {
		refs[0]++
	}
	for _, r := range n.referencesTo(object) {
		refs[r.Account]++
	}
	return refs
}

// userOf returns a file that has bytes in an object, or 0.
func (n *names) userOf(object rfs.InodeID) rfs.InodeID {
	if x := n.ownerOf(object); x != nil {
		return x.id
	}
	for _, r := range n.referencesTo(object) {
		if r.File != 0 {
			return r.File
		}
	}
	return 0
}

// isShared reports whether one of the files that shared some bytes of an object still refers to it.
func (c *checker) isShared(ctx context.Context, object rfs.InodeID, in attr.Range) (bool, error) {
	for r := range c.names.sharersOf(object, in) {
		if is, err := c.stillRefers(ctx, r); is || err != nil {
			return is, err
		}
	}
	return false, nil
}

// stillRefers asks the metadata service whether the file still has an extent of the object in the range of r. That
// also works for a file in a snapshot, whose bytes are all in extents.
func (c *checker) stillRefers(ctx context.Context, r *reference) (bool, error) {
	for from := r.Off; from < r.End(); {
		all, upTo, _, err := c.cfg.Meta.Extents(ctx, r.File, from)
		if errors.Is(err, rfs.ErrStale) {
			break
		}
		if err != nil || slices.ContainsFunc(all, func(x attr.Extent) bool { return x.Object == r.Object }) {
			return err == nil, err
		}
		from = upTo
	}
	return false, nil
}

// findEmptyObjects reports the objects in the range that have no data on any target, although a reference says that
// they have no holes. Of the other objects it reports the stripes that have vanished.
func (c *checker) findEmptyObjects(ctx context.Context, part rfs.InodeRange) {
	for _, all := range runs(between(c.names.references.all, (*reference).key, part.First, part.End), (*reference).key) {
		for i := 0; i < len(all) && all[0].seen != 0 && ctx.Err() == nil; i++ {
			c.findVanishedShared(ctx, c.newest().Pool(rfs.PoolID(all[0].seen-1)).Layout(0), &all[i])
		}
		for i := 0; i < len(all) && all[0].seen == 0 && ctx.Err() == nil; i++ {
			if r := &all[i]; r.Whole && r.File != 0 && c.isUnchanged(ctx, r) {
				c.report.add(&Finding{Kind: NoData, Inode: r.File, Object: r.Object, Offset: c.startOf(ctx, r)})
			}
		}
	}
}

// startOf returns where the bytes of r begin in their file. Those of its own object begin where no extent covers them.
func (c *checker) startOf(ctx context.Context, r *reference) int64 {
	if !r.isOwner() {
		return r.Off
	}
	a, _, _ := c.askOwner(ctx, r.Object)
	start := r.Off
	c.allParts(ctx, &a, attr.Extent{Len: a.Size, Object: r.Object}, func(x attr.Extent) bool {
		if x.Len > 0 && x.Object == r.Object {
			start = x.Off
			return false
		}
		return true
	})
	return start
}

// isUnchanged reports whether the file of r is known to still need the referenced bytes.
func (c *checker) isUnchanged(ctx context.Context, r *reference) bool {
	if !r.isOwner() {
		is, _ := c.stillRefers(ctx, r)
		return is
	}
	a, owned, _ := c.askOwner(ctx, r.Object)
	return owned && a.Change == c.names.find(r.File).change && !a.Writers
}
