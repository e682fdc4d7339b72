package chunkstore

import (
	"cmp"
	"fmt"
	"slices"

	"rfs"
)

// floorKinds are the kinds of index keys that have floors: those of the store's own Trims, and copied ones.
var floorKinds = [...]byte{keyFloor, keyCopied}

// A floor records a Trim. In this stripe and all later ones of the inode, versions with a lower tag are invalid.
type floor struct {
	tag    rfs.Tag
	stripe uint32
	kind   byte
}

// covers reports whether f makes o redundant.
func (f floor) covers(o floor) bool {
	return f.stripe <= o.stripe && !f.tag.Less(o.tag) && (f.kind == keyFloor || o.kind == keyCopied)
}

func (f floor) key(inode rfs.InodeID) []byte {
	return be.AppendUint32(be.AppendUint64([]byte{f.kind}, uint64(inode)), f.stripe)
}

// Floor returns the tag below which Put refuses versions of a trimmed stripe. It is zero if the stripe was never
// trimmed.
func (s *Store) Floor(inode rfs.InodeID, stripe uint32) (tag rfs.Tag) {
	return s.highestFloor(keyFloor, inode, stripe)
}

// CopiedFloor is like Floor, for the floors that CopyFloor has recorded. It may leave out those that Floor covers.
func (s *Store) CopiedFloor(inode rfs.InodeID, stripe uint32) rfs.Tag {
	return s.highestFloor(keyCopied, inode, stripe)
}

func (s *Store) highestFloor(kind byte, inode rfs.InodeID, stripe uint32) (tag rfs.Tag) {
	s.floorMu.RLock()
	defer s.floorMu.RUnlock()
	for _, f := range s.floors[inode] {
		if f.kind == kind && f.stripe <= stripe && tag.Less(f.tag) {
			tag = f.tag
		}
	}
	return tag
}

// A Floor has the arguments of a Trim.
type Floor struct {
	Inode  rfs.InodeID
	Stripe uint32
	Tag    rfs.Tag
}

// CopyFloor records the floor of another store, until the inode is deleted. No version is dropped or refused for it.
func (s *Store) CopyFloor(f Floor) error {
	if err := s.usable(); err != nil {
		return err
	}
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	return s.addFloor(f.Inode, floor{f.Tag, f.Stripe, keyCopied})
}

// FloorsAfter returns the next floors after a stripe of an inode, at most n, sorted by inode and stripe. Copied floors
// are among them.
func (s *Store) FloorsAfter(inode rfs.InodeID, stripe uint32, n int) (floors []Floor, err error) {
	if err := s.usable(); err != nil {
		return nil, err
	}
	for _, kind := range slices.Backward(floorKinds[:]) { // a Trim may replace a copied floor meanwhile
		bounds, end := ofKind(kind), len(floors)
		bounds.LowerBound = append(floor{stripe: stripe, kind: kind}.key(inode), 0)
		for k, v := range s.entries(bounds, &err) { // Open has checked their lengths
			if len(floors)-end == n {
				break
			}
			floors = append(floors, Floor{rfs.InodeID(be.Uint64(k[1:])), be.Uint32(k[9:]), rfs.GetTag(v)})
		}
		if err != nil {
			return nil, badIndex(s.o.Dir, err)
		}
	}
	slices.SortFunc(floors, func(a, b Floor) int {
		return cmp.Or(cmp.Compare(a.Inode, b.Inode), cmp.Compare(a.Stripe, b.Stripe), b.Tag.Compare(a.Tag))
	})
	floors = slices.CompactFunc(floors, func(a, b Floor) bool { return a.Inode == b.Inode && a.Stripe == b.Stripe })
	return floors[:min(n, len(floors))], nil
}

func (s *Store) aboveFloor(key rfs.ShardKey, tag rfs.Tag) error {
	if f := s.Floor(key.Inode, key.Stripe); tag.Less(f) {
		return fmt.Errorf("chunkstore: put %v %v: trimmed below %v: %w", key, tag, f, rfs.ErrStaleTag)
	}
	return nil
}

// setFloor records the floor of a Trim. It holds the barrier exclusively, so a concurrent Put either reaches the index
// first, where Trim finds it, or sees the floor.
func (s *Store) setFloor(inode rfs.InodeID, stripe uint32, tag rfs.Tag) error {
	s.barrier.Lock()
	defer s.barrier.Unlock()
	return s.addFloor(inode, floor{tag, stripe, keyFloor})
}

// addFloor needs the barrier.
func (s *Store) addFloor(inode rfs.InodeID, f floor) error {
	s.floorMu.Lock()
	defer s.floorMu.Unlock()
	var c change
	var keep []floor
	for _, o := range s.floors[inode] {
		switch {
		case o.covers(f):
			return nil
		case f.covers(o):
			c.delete(o.key(inode))
		default:
			keep = append(keep, o)
		}
	}
	var v [rfs.TagSize]byte
	rfs.PutTag(v[:], f.tag)
	c.set(f.key(inode), v[:])
	if err := s.apply(c); err != nil {
		return err
	}
	s.floors[inode] = append(keep, f)
	return nil
}

func (s *Store) clearFloors(inode rfs.InodeID) error {
	s.barrier.RLock()
	defer s.barrier.RUnlock()
	s.floorMu.Lock()
	defer s.floorMu.Unlock()
	if len(s.floors[inode]) == 0 {
		return nil
	}
	var c change
	for _, f := range s.floors[inode] {
		c.delete(f.key(inode))
	}
	if err := s.apply(c); err != nil {
		return err
	}
	delete(s.floors, inode)
	return nil
}

func (s *Store) loadFloors() (failed error) {
	for _, kind := range floorKinds {
		for k, v := range s.entries(ofKind(kind), &failed) {
			if len(k) != 13 || len(v) != rfs.TagSize {
				return fmt.Errorf("index key %x with %d bytes is no floor", k, len(v))
			}
			inode := rfs.InodeID(be.Uint64(k[1:]))
			s.floors[inode] = append(s.floors[inode], floor{rfs.GetTag(v), be.Uint32(k[9:]), kind})
		}
		if failed != nil {
			break
		}
	}
	return failed
}
