package control

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// Layout says how the bytes of a regular file are stored. The tags are the format of `rfs stat --json`.
type Layout struct {
	Pool   string     `json:"pool,omitempty"`
	Scheme string     `json:"scheme,omitempty"`
	Unit   uint32     `json:"unit,omitempty"`
	Cell   uint32     `json:"cell,omitempty"`
	Start  rfs.SlotID `json:"start_slot"`
	Pack   string     `json:"pack,omitempty"`         // the pack that holds a small file's bytes
	Offset int64      `json:"pack_offset,omitempty"`  // where the file's bytes start in the pack
	Object string     `json:"object,omitempty"`       // the object with the file's own stripes, if not its inode
	Shared int64      `json:"shared_bytes,omitempty"` // bytes in other objects, which Stripes does not list
	Count  int64      `json:"stripe_count"`
	// Group is the metadata group of a file of any type. LayoutOf leaves it to its caller.
	Group uint32 `json:"metadata_group,omitempty"`

	Stripes []Stripe `json:"stripes,omitempty"`
}

// Stripe says where a stripe is.
type Stripe struct {
	Stripe uint32     `json:"stripe"`
	Slot   rfs.SlotID `json:"slot"`
	Epoch  rfs.Epoch  `json:"epoch"`
	Shards []Shard    `json:"shards"`
}

// Shard says which target has a shard.
type Shard struct {
	Shard  int          `json:"shard"`
	Parity bool         `json:"parity"`
	Target string       `json:"target"`
	ID     rfs.TargetID `json:"id"`
	State  string       `json:"state"`
}

// LayoutOf describes a file, with the targets of its first stripes, or of all if stripes is negative.
func LayoutOf(m *placement.Map, a *attr.Attr, stripes int) (Layout, error) {
	return LayoutPage(m, a, LayoutArgs{Stripes: stripes}, func(any) bool { return true })
}

// LayoutArgs asks for a page of a layout. Stripes is as in LayoutOf.
type LayoutArgs struct {
	Stripes int
	// The page starts at this Stripe and Shard, because a wide stripe may not fit into one page.
	Stripe uint32
	Shard  int
}

// LayoutPage is LayoutOf for one page. It adds shards for as long as fits accepts them.
func LayoutPage(m *placement.Map, a *attr.Attr, args LayoutArgs, fits func(any) bool) (out Layout, err error) {
	if !a.IsRegular() {
		return out, nil
	}
	l := a.Layout
	if a.Place.Pack != 0 {
		l, out.Pack, out.Offset = a.Place.Layout(l), a.Place.Pack.String(), a.Place.Off
	}
	if out.Shared = a.Shared.Bytes; a.Shared.Object != 0 {
		out.Object = a.Shared.Object.String()
	}
	if p := m.Pool(l.Pool); p != nil {
		out.Pool = p.Name
	}
	out.Scheme, out.Unit, out.Cell, out.Start = placement.Scheme{K: l.K, M: l.M}.String(), l.Unit, l.Cell, l.Start
	out.Count = (a.Size + l.StripeSize() - 1) / l.StripeSize()
	names := m.TargetNames()
	for i := int64(args.Stripe); i < out.shown(args.Stripes); i++ {
		_, slot, err := m.Slot(l, uint32(i))
		if err != nil {
			return out, err
		}
		for n := max(args.Shard, 0); n < len(slot.Members); n++ {
			s := Stripe{uint32(i), slot.ID, slot.Epoch, []Shard{shardOf(m, names, slot, n, int(l.K))}}
			if !fits(s) {
				return out, nil
			}
			out.add(s)
		}
		args.Shard = 0
	}
	return out, nil
}

// shown returns how many stripes are listed when the caller asks for the given number. A negative number means all.
func (l *Layout) shown(stripes int) int64 {
	if stripes < 0 {
		return l.Count
	}
	return min(l.Count, int64(stripes))
}

// add appends a stripe, or further shards of the last one.
func (l *Layout) add(s Stripe) {
	if n := len(l.Stripes) - 1; n >= 0 && l.Stripes[n].Stripe == s.Stripe {
		l.Stripes[n].Shards = append(l.Stripes[n].Shards, s.Shards...)
	} else {
		l.Stripes = append(l.Stripes, s)
	}
}

func shardOf(m *placement.Map, names map[rfs.TargetID]string, slot *placement.Slot, i, k int) Shard {
	id := slot.Members[i]
	s := Shard{Shard: i, Parity: i >= k, ID: id, Target: id.String()[:8], State: "unknown"}
	if t := m.Target(id); t != nil {
		s.Target, s.State = names[id], t.State.String()
		if t.State == placement.Up && slot.Syncing.Has(uint8(i)) {
			s.State = "syncing"
		}
	}
	return s
}

// Layout is LayoutOf for the handle's path.
func (h *Handle) Layout(stripes int) (Layout, error) {
	l, err := LayoutRequest.ask(h, LayoutArgs{Stripes: stripes})
	for more := l; err == nil && len(more.Stripes) > 0; {
		last := l.Stripes[len(l.Stripes)-1]
		more, err = LayoutRequest.ask(h, LayoutArgs{stripes, last.Stripe, len(last.Shards)})
		for _, s := range more.Stripes {
			l.add(s)
		}
	}
	return l, err
}
