package explore

import (
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

const maxTargets, maxVersions = 9, 3

// shards says which of the search's versions a target has.
type shards [maxVersions]presence

type presence uint8

const (
	missing presence = iota
	prepared
	complete
)

type disk struct {
	now, flushed shards
	crashed      bool // its daemon has not started since
	dead         bool
}

// A write is what its writer knows of a version.
type write struct {
	epoch  rfs.Epoch // the slot's epoch, while an fsync of the write can succeed
	synced bool
	blind  bool // see missesSynced
}

type state struct {
	*search
	m      *placement.Map
	disks  [maxTargets]disk
	writes [maxVersions]write
	issued int  // versions that were sent
	faults int  // so far
	doomed bool // dead disks have taken a synced write with them
	// truncated says that the service has dropped the record of the truncation, so nobody sends its TRIM again.
	truncated bool
	trail     *trail
}

func id(i int) rfs.TargetID     { return rfs.TargetID{byte(i + 1)} }
func number(t rfs.TargetID) int { return int(t[0]) - 1 }

func (s *state) slot() peer.Slot {
	sl, _ := peer.Find(s.m, 1, 0)
	return sl
}

// first returns a healthy slot with one synced Full version, and sets up the versions that the script writes.
func (x *search) first() state {
	s := state{search: x, m: &placement.Map{Version: x.version}, issued: 1}
	s.writes[0].synced = true
	slot := placement.Slot{Epoch: 1}
	var all, overlaid rfs.ShardSet
	for i := range x.k + x.parity + x.spares {
		s.m.Nodes = append(s.m.Nodes, placement.Node{ID: id(i)})
		s.m.Targets = append(s.m.Targets, placement.Target{ID: id(i), Node: id(i), State: placement.Up, Capacity: 1 << 30})
		if i < x.k+x.parity {
			slot.Members = append(slot.Members, id(i))
			s.disks[i] = disk{now: shards{complete}, flushed: shards{complete}}
			if all.Add(uint8(i)); i == 0 || i >= x.k {
				overlaid.Add(uint8(i))
			}
		}
	}
	scheme := placement.Scheme{K: uint8(x.k), M: uint8(x.parity)}
	s.m.Pools = []placement.Pool{{ID: 1, Scheme: scheme, Slots: []placement.Slot{slot}}}
	for i, kind := range append([]kind{full}, x.script...) {
		tag := rfs.Tag{HLC: uint64(i + 1), Session: rfs.SessionID(i + 1)}
		v := stripe.Version{ID: stripe.ID{Tag: tag, Kind: wire.Full}, W: all}
		switch kind {
		case first:
			x.versions[0].W.Remove(0)
			s.disks[0] = disk{}
			fallthrough
		case overlay:
			v.Kind, v.W = wire.Partial, overlaid
		case trim:
			v.Kind, x.trim = wire.Partial, i
		case fold:
			v.Tag, v.Fold = x.versions[i-1].Tag, true
			v.Tag.Seq++
		}
		x.versions = append(x.versions, v)
	}
	return s
}

// base returns the number of the target's newest complete Full version, which hides those below it, or 0.
func (s *state) base(target int) (base int) {
	for v, has := range s.disks[target].now {
		if has == complete && s.versions[v].Kind == wire.Full {
			base = v
		}
	}
	return base
}

// visible returns what a target answers to a QUERY.
func (s *state) visible(target int) (list []stripe.Version) {
	for v := s.base(target); v < s.issued; v++ {
		if has, x := s.disks[target].now[v], s.versions[v]; has != missing && !s.isTrim(v) {
			x.State = [...]wire.State{prepared: wire.Prepared, complete: wire.Complete}[has]
			list = append(list, x)
		}
	}
	return list
}

// key is the same for states that differ only in epochs, or by an exchange of like positions or of spares.
func (s *state) key() string {
	sl, spans := s.slot(), s.spansThatMatter(make([]placement.Span, 0, 8))
	columns := make([]string, 0, maxTargets)
	overlays := slices.Contains(s.script, overlay) || slices.Contains(s.script, first)
	for i, t := range sl.Members {
		pos := uint8(i)
		b := s.appendTarget(s.appendTarget(make([]byte, 0, 32), t), sl.IncomingAt(i))
		b = append(b, bits(true, sl.Syncing.Has(pos), sl.Stale.Has(pos), i >= s.k, i == 0 && overlays))
		for _, x := range spans {
			b = append(b, bits(x.Behind.Has(pos), x.Incoming.Has(pos)))
		}
		columns = append(columns, string(b))
	}
	slices.Sort(columns)
	for _, t := range s.m.Targets {
		if !sl.Names(t.ID) {
			columns = append(columns, string(s.appendTarget(nil, t.ID)))
		}
	}
	slices.Sort(columns[len(sl.Members):])
	b := append(make([]byte, 0, 256), byte(s.issued), byte(len(spans)), bits(s.doomed, s.truncated, sl.Forfeited))
	for _, w := range s.writes {
		b = append(b, bits(w.synced, w.blind, w.epoch == 0, w.epoch == sl.Epoch))
	}
	for _, c := range columns {
		b = append(b, c...)
	}
	return string(b)
}

// spansThatMatter appends the spans of the unsynced writes, and then those that no other span is worse than.
func (s *state) spansThatMatter(spans []placement.Span) []placement.Span {
	for _, w := range s.writes {
		if w.epoch != 0 {
			spans = append(spans, s.spanOf(w))
		}
	}
	covers := func(a, b placement.Span) bool { return b.Behind[0]&^a.Behind[0]|a.Incoming[0]&^b.Incoming[0] == 0 }
	past := s.slot().Past
	for _, x := range past {
		if !slices.ContainsFunc(past, func(y placement.Span) bool { return covers(y, x) && (!covers(x, y) || y.First < x.First) }) {
			spans = append(spans, x)
		}
	}
	return spans
}

func (s *state) spanOf(w write) (span placement.Span) {
	for _, x := range s.slot().Past {
		if x.First <= w.epoch {
			span = x
		}
	}
	return span
}

func (s *state) appendTarget(b []byte, t rfs.TargetID) []byte {
	if t.IsZero() {
		return append(b, 0, 0, 0)
	}
	x, d := &s.m.Targets[number(t)], &s.disks[number(t)]
	pack := func(h shards) byte { return byte(h[0] | h[1]<<2 | h[2]<<4) }
	return append(b, bits(true, x.State == placement.Up, x.Draining, x.Lost, d.crashed, d.dead), pack(d.now), pack(d.flushed))
}

func bits(all ...bool) (n byte) {
	for _, b := range all {
		if n *= 2; b {
			n++
		}
	}
	return n
}
