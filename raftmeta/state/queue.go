package state

import (
	"encoding/binary"
	"math"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

// Queued returns the next removed inodes after number at, about as many as asked for, and the number of the last of
// them.
func (s *Machine) Queued(at uint64, most int) (out []Purge, last uint64, err error) {
	v := s.View()
	defer v.Close()
	last = at
	prefix := keyOf(v.half, kPurge)
	err = v.scan(prefix, keyOf(v.half, kPurge).u64(at+1), func(k, val []byte) (bool, error) {
		p, err := decodePurge(val)
		if err != nil {
			return false, err
		}
		last = binary.BigEndian.Uint64(k)
		if p.Layout.K > 0 {
			out = append(out, p)
		}
		for n := rfs.InodeID(0); p.Layout.K == 0 && n < rfs.InodeID(p.Layout.Unit); n++ {
			out = append(out, Purge{Inode: p.Inode + n, Layout: p.Layout})
		}
		return len(out) < most, nil
	})
	return out, last, err
}

// OrphanTrim is a truncation whose session ended before it was done.
type OrphanTrim struct {
	Inode  rfs.InodeID
	Tag    rfs.Tag
	Size   int64
	End    int64 // attr.Trim.End
	Layout rfs.Layout
}

// OrphanTrims returns the first truncations whose sessions ended, about as many as asked for. It leaves out those that
// the cleaner has swept.
func (s *Machine) OrphanTrims(most int) (out []OrphanTrim, err error) {
	v := s.View()
	defer v.Close()
	err = v.scan(keyOf(v.half, kTrim), nil, func(k, val []byte) (bool, error) {
		t, err := decodeTruncation(val)
		if err != nil {
			return false, err
		}
		if !s.HasSession(t.session) {
			out = append(out, OrphanTrim{
				Inode: rfs.InodeID(binary.BigEndian.Uint64(k)), Size: t.size, End: t.end, Layout: t.layout,
				Tag: rfs.Tag{HLC: binary.BigEndian.Uint64(k[8:]), Session: rfs.SessionID(binary.BigEndian.Uint32(k[16:])), Seq: binary.BigEndian.Uint32(k[20:])},
			})
		}
		return len(out) < most, nil
	})
	return out, err
}

func (s *Machine) addRecover(t *Tx, n *Inode) {
	if n.Holes > 0 { // the dead session may have written into them
		n.Holes = 0
		t.putNode(n)
	}
	e := codec.Encoder{}
	e.Layout(n.Layout)
	s.recover[n.Inode] = n.Layout
	t.set(keyOf(t.half, kRecover).ino(n.Inode), e)
	t.effects.Queued = true
}

func (s *Machine) dropRecover(t *Tx, ino rfs.InodeID) {
	if _, ok := s.recover[ino]; ok {
		delete(s.recover, ino)
		t.del(keyOf(t.half, kRecover).ino(ino))
		t.effects.Opens = append(t.effects.Opens, ino)
	}
}

// recovered stores the size that the targets found for a file whose writer died.
func (s *Machine) recovered(t *Tx, op *metapb.Recovered) *metapb.Response {
	n := t.readNode(rfs.InodeID(op.GetInode()))
	s.dropRecover(t, rfs.InodeID(op.GetInode()))
	s.counters.Clock = max(s.counters.Clock, op.GetClock())
	if n == nil || op.GetSize() <= n.Size && !s.cmap.Has(placement.Version3) {
		return &metapb.Response{}
	}
	if s.cmap.Has(placement.Version3) {
		n.Recover(op.GetSize(), t.now)
	} else {
		n.Size = op.GetSize()
	}
	t.putNode(n)
	return &metapb.Response{}
}

// purged moves the cursors of targets through the queue, and drops the inodes that all targets have passed.
func (s *Machine) purged(t *Tx, op *metapb.Purged) *metapb.Response {
	for _, c := range op.GetCursors() {
		id := attr.UUIDFrom(c.GetTarget())
		if was := s.cursors[id]; s.cmap.Target(id) != nil && c.GetReturns() == was.Returns && c.GetSeq() > was.At {
			s.putCursor(t, id, PurgeCursor{c.GetSeq(), was.Returns})
		}
	}
	s.dropPurged(t)
	return &metapb.Response{}
}

func (s *Machine) putCursor(t *Tx, id rfs.TargetID, c PurgeCursor) {
	s.cursors[id] = c
	t.set(keyOf(t.half, kCursor).bytes(id[:]), c.encode())
}

// purgeAgain has targets that are registered again hear once more of all inodes in the queue. They may have forgotten them in a
// restart, and would take their shards back from a target that has not deleted them yet.
func (s *Machine) purgeAgain(t *Tx, ids ...rfs.TargetID) {
	passed := s.passedByAll()
	for _, id := range ids {
		s.putCursor(t, id, PurgeCursor{passed, s.cursors[id].Returns + 1})
	}
	t.effects.Queued = t.effects.Queued || s.purges > 0
}

// passedByAll returns the number up to which every target of the map has passed the queue.
func (s *Machine) passedByAll() uint64 {
	if len(s.cmap.Targets) == 0 {
		return 0
	}
	passed := s.counters.NextPurge - 1
	for i := range s.cmap.Targets {
		passed = min(passed, s.cursors[s.cmap.Targets[i].ID].At)
	}
	return passed
}

// HasPurged reports whether a Purged without cursors drops more of the queue.
func (s *Machine) HasPurged() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.purges > 0 && s.passedByAll() > s.purgedUpTo
}

// dropStep is how many queued inodes a command drops: it takes some milliseconds. The leader sends a command for the next.
const dropStep = 4096

// dropPurged drops queued inodes that every target of the map has passed.
//
// Of an inode with few stripes, only the targets of their slots have heard. A target that got a position there meanwhile may have its shards from one
// that had not deleted them yet. So an inode whose slots have changed since it was queued is queued once more.
func (s *Machine) dropPurged(t *Tx) {
	passed := s.passedByAll()
	if passed <= s.purgedUpTo {
		return
	}
	room := dropStep
	if !s.cmap.Has(placement.Version2) {
		room = math.MaxInt // all at once
	}
	var again []*Purge
	// The scan begins after the tombstones of earlier deletions.
	t.fail(t.scan(keyOf(t.half, kPurge), keyOf(t.half, kPurge).u64(s.purgedUpTo+1), func(k, v []byte) (bool, error) {
		n := binary.BigEndian.Uint64(k)
		if n > passed {
			return false, nil
		}
		if room == 0 {
			passed = n - 1
			return false, nil
		}
		p, err := decodePurge(v)
		if err != nil {
			return false, err
		}
		if p.epochsIn(s.cmap) != p.epochs {
			again = append(again, &p)
		}
		t.del(keyOf(t.half, kPurge).u64(n))
		s.purges--
		room--
		return true, nil
	}))
	s.purgedUpTo = passed
	for _, p := range again {
		s.addPurge(t, p)
	}
}

func (s *Machine) addPurge(t *Tx, p *Purge) {
	p.epochs = p.epochsIn(s.cmap)
	t.set(keyOf(t.half, kPurge).u64(s.counters.NextPurge), p.encode())
	s.counters.NextPurge++
	s.purges++
	t.effects.Queued = true
}
