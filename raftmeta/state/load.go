package state

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

// load reads the mirror from the keys of the half.
func (s *Machine) load() error {
	s.sessions = map[rfs.SessionID]*session{}
	s.leftovers = map[rfs.SessionID]*session{}
	s.opens = map[rfs.InodeID]map[rfs.SessionID]*open{}
	s.locks = map[rfs.InodeID]*lockTable{}
	s.waits = map[RequestID]rfs.InodeID{}
	s.askers, s.partial = map[uint64]*asker{}, map[RequestID]*metapb.Response{}
	s.ended = map[uint32]rfs.SessionID{}
	s.cursors = map[rfs.TargetID]PurgeCursor{}
	s.recover = map[rfs.InodeID]rfs.Layout{}
	s.accounts = map[rfs.InodeID]*account{}
	s.cut = map[rfs.InodeID]int64{}
	s.uncounted, s.toCount = map[rfs.InodeID]uncounted{}, nil
	s.owners, s.lapses = owners{}, lapses{}
	s.jobs.reset()
	s.purges, s.purgedUpTo, s.sparse = 0, 0, 0
	s.cache = new(cache)
	r := reader{r: s.db, half: s.half}
	if err := s.loadSingles(r); err != nil {
		return err
	}
	for _, k := range []struct {
		kind byte
		f    func(k, v []byte) error
	}{
		{kSession, s.loadSession}, {kLeft, s.loadLeftover}, {kNumbers, s.loadNumbers}, {kOpen, s.loadOpen}, {kLocks, s.loadLocks}, {kAsker, s.loadAsker}, {kResult, s.loadResult},
		{kEnded, s.loadEnded}, {kCursor, s.loadCursor}, {kRecover, s.loadRecover}, {kJob, s.loadJob}, {kMount, s.loadMount}, {kAccount, s.loadAccount}, {kUncounted, s.loadUncounted}, {kOwners, s.loadOwners},
		{kPurge, func(_, _ []byte) error { s.purges++; return nil }},
		{kSparse, func(_, _ []byte) error { s.sparse++; return nil }},
		{kReserved, s.loadReserved}, {kCut, s.loadCut},
	} {
		err := r.scan(keyOf(s.half, k.kind), nil, func(key, v []byte) (bool, error) { return true, k.f(key, v) })
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *Machine) loadSingles(r reader) error {
	applied, err1 := r.get(keyOf(s.half, kApplied))
	members, err2 := r.get(keyOf(s.half, kMembers))
	count, err3 := r.get(keyOf(s.half, kCounter))
	body, err4 := r.get(keyOf(s.half, kMap))
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return err
	}
	if len(applied) != 16 {
		return fmt.Errorf("%w: applied index", codec.ErrValue)
	}
	s.index, s.term = binary.BigEndian.Uint64(applied), binary.BigEndian.Uint64(applied[8:])
	s.members = Membership{}
	if err := json.Unmarshal(members, &s.members); err != nil {
		return fmt.Errorf("%w: membership: %w", codec.ErrValue, err)
	}
	s.mapBytes, s.mapSum = body, codec.Checksum(body)
	if s.cmap, err1 = codec.DecodeMap(body); err1 != nil { // before what a later version may have changed
		return err1
	}
	s.mapHistory = codec.NewMapHistory(s.cmap)
	s.counters, err1 = decodeCounters(count)
	s.fenceBelow = s.counters.nextEnded // which of them did is not stored
	return err1
}

func (s *Machine) loadSession(k, v []byte) (err error) {
	s.sessions[rfs.SessionID(binary.BigEndian.Uint32(k))], err = decodeSession(v)
	return err
}

func (s *Machine) loadOpen(k, v []byte) error {
	o, err := decodeOpen(v)
	s.addOpen(rfs.InodeID(binary.BigEndian.Uint64(k)), rfs.SessionID(binary.BigEndian.Uint32(k[8:])), o)
	return err
}

func (s *Machine) loadAsker(k, v []byte) (err error) {
	s.askers[binary.BigEndian.Uint64(k)], err = decodeAsker(v)
	return err
}

func (s *Machine) loadResult(k, v []byte) error {
	a := s.askers[binary.BigEndian.Uint64(k)]
	if a == nil {
		return fmt.Errorf("%w: the answer %x has no asker", codec.ErrValue, k)
	}
	a.results[binary.BigEndian.Uint64(k[8:])] = slices.Clone(v)
	return nil
}

func (s *Machine) loadEnded(k, v []byte) error {
	s.ended[binary.BigEndian.Uint32(k)] = rfs.SessionID(binary.BigEndian.Uint32(v))
	return nil
}

func (s *Machine) loadCursor(k, v []byte) (err error) {
	s.cursors[attr.UUIDFrom(k)], err = decodePurgeCursor(v)
	return err
}

func (s *Machine) loadRecover(k, v []byte) error {
	d := codec.BareDecoder(v)
	s.recover[rfs.InodeID(binary.BigEndian.Uint64(k))] = d.Layout()
	return d.End("file to recover")
}
