// Package targettest provides in-memory storage targets for the tests of the client and its parts. They implement the
// protocol as simply as possible, so that a test can inject any fault:
//
//	Cluster    the map, and the transport to its targets
//	  Target   the versions of its shards; it can be silent or slow, or give the answers of a test
package targettest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/internal/base/crc"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// A Cluster is a set of in-memory targets with one pool.
type Cluster struct {
	t      testing.TB
	Layout rfs.Layout
	Stores map[rfs.TargetID]*Target
	Sent   atomic.Int64 // bytes of payload in the answers to READs

	Mu       sync.Mutex // guards the next two
	Map      *placement.Map
	Watchers []func(*placement.Map) // are called with each new map

	resolving sync.Mutex // acquired before locking the Mu of several targets
}

// Member returns the target that has a shard.
func (c *Cluster) Member(l rfs.Layout, stripe uint32, shard int) (rfs.TargetID, *Target) {
	_, slot, err := c.CachedMap().Slot(l, stripe)
	if err != nil {
		c.t.Fatal(err)
	}
	return slot.Members[shard], c.Stores[slot.Members[shard]]
}

// A Target is a storage target.
type Target struct {
	Mu        sync.Mutex                  // guards the fields
	Shards    map[rfs.ShardKey][]*Version // in order of tags
	Floors    map[rfs.ShardKey]rfs.Tag    // new versions up to this tag are refused
	Calls     map[wire.Op]int
	ListBytes int // a LIST with a smaller buffer is answered as too long
	answer    func(wire.Op, wire.Common, []byte) (wire.Status, []byte, bool)
	Silent    bool                      // answers nothing
	takes     map[wire.Op]time.Duration // service time of each kind of request
	turn      chan struct{}             // full while the target is busy
	ended     map[rfs.SessionID]bool
}

// A Version is one version of a shard.
type Version struct {
	Tag    rfs.Tag
	kind   wire.Kind
	slot   rfs.SlotID
	done   bool
	w      rfs.ShardSet
	length uint32
	segs   []wire.Segment
	Data   []byte
}

// New creates a cluster of n targets with one pool. The pool has 8 slots, or n if 8 would leave some targets unused.
func New(t testing.TB, k, m uint8, unit, cell uint32, n int) *Cluster {
	c := &Cluster{t: t, Stores: map[rfs.TargetID]*Target{}}
	c.Layout = rfs.Layout{Pool: 1, K: k, M: m, Unit: unit, Cell: cell}
	cm := &placement.Map{ClusterID: rfs.NewUUID(), Epoch: 1}
	for i := range n {
		id := rfs.NewUUID()
		cm.Nodes = append(cm.Nodes, placement.Node{ID: id, Name: fmt.Sprint(i), Addr: placement.Addr{Network: "model", Address: id.String()}})
		cm.Targets = append(cm.Targets, placement.Target{ID: id, Node: id, Capacity: 1 << 40, State: placement.Up})
		c.Stores[id] = &Target{Shards: map[rfs.ShardKey][]*Version{}, Floors: map[rfs.ShardKey]rfs.Tag{}, Calls: map[wire.Op]int{}, ended: map[rfs.SessionID]bool{}, turn: make(chan struct{}, 1)}
	}
	p := placement.Pool{ID: 1, Name: "p", Scheme: placement.Scheme{K: k, M: m}, Unit: unit, Cell: cell}
	slots := 8
	if n >= slots+int(k+m) {
		slots = n
	}
	for s := range slots {
		slot := placement.Slot{ID: rfs.SlotID(s), Epoch: 1}
		for i := range int(k + m) {
			slot.Members = append(slot.Members, cm.Targets[(s+i)%n].ID)
		}
		p.Slots = append(p.Slots, slot)
	}
	cm.Pools = []placement.Pool{p}
	cm.Index()
	c.Map = cm
	return c
}

// SetState brings a target up or down, as the metadata service would.
func (c *Cluster) SetState(id rfs.TargetID, state placement.TargetState) {
	c.Change(func(m *placement.Map) (*placement.Map, error) { return placement.SetTargetState(m, state, id) })
}

// SetSynced reports a target as in sync in all its slots.
func (c *Cluster) SetSynced(id rfs.TargetID) {
	c.Change(func(m *placement.Map) (*placement.Map, error) {
		var synced []placement.SlotEpoch
		p := &m.Pools[0]
		for j := range p.Slots {
			sl := &p.Slots[j]
			synced = append(synced, placement.SlotEpoch{Pool: p.ID, Slot: sl.ID, Epoch: sl.Epoch, Lost: m.Lost(p, sl)})
		}
		return placement.SetSlotsSynced(m, id, synced...), nil
	})
}

// Change replaces the map.
func (c *Cluster) Change(to func(*placement.Map) (*placement.Map, error)) {
	c.Mu.Lock()
	m, err := to(c.Map)
	if err != nil {
		c.t.Fatal(err)
	}
	c.Map = m
	watchers := slices.Clone(c.Watchers)
	c.Mu.Unlock()
	for _, changed := range watchers {
		changed(m)
	}
}

// Kill stops a target's answers and declares it down.
func (c *Cluster) Kill(id rfs.TargetID) {
	t := c.Stores[id]
	t.Mu.Lock()
	t.Silent = true
	t.Mu.Unlock()
	c.SetState(id, placement.Down)
}

// Heal makes all targets answer normally again.
func (c *Cluster) Heal() {
	for _, s := range c.Stores {
		s.Mu.Lock()
		s.answer, s.Silent = nil, false
		s.Mu.Unlock()
	}
}

// CachedMap, RefreshMap and ReportTarget make the cluster a source of maps.
func (c *Cluster) CachedMap() *placement.Map {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	return c.Map
}

func (c *Cluster) RefreshMap(context.Context) (*placement.Map, error)       { return c.CachedMap(), nil }
func (c *Cluster) ReportTarget(context.Context, rfs.TargetID, string) error { return nil }

// Dial and Serve make the cluster a transport.
func (c *Cluster) Dial(_ context.Context, a transport.Addr) (transport.Conn, error) {
	return &conn{c, a.Address, make(chan struct{})}, nil
}

func (*Cluster) Serve(context.Context, net.Listener, transport.Handler) error { return nil }

type conn struct {
	c    *Cluster
	to   string
	done chan struct{}
}

func (m *conn) Close() error          { return nil }
func (m *conn) Done() <-chan struct{} { return m.done }

// Carrier returns "" for a silent target, so that its link counts as down.
func (m *conn) Carrier() string {
	for id, t := range m.c.Stores {
		t.Mu.Lock()
		silent := t.Silent
		t.Mu.Unlock()
		if silent && id.String() == m.to {
			return ""
		}
	}
	return "model"
}

func (m *conn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	c, err := wire.DecodeCommon(hdr)
	if err != nil {
		return transport.Reply{}, err
	}
	t := m.c.Stores[c.Target]
	t.Mu.Lock()
	if t.Silent {
		t.Mu.Unlock()
		<-ctx.Done()
		return transport.Reply{}, ctx.Err()
	}
	defer t.Mu.Unlock()
	t.Calls[op]++
	if err := t.spend(ctx, op); err != nil {
		return transport.Reply{}, err
	}
	if t.answer != nil {
		if st, rep, ok := t.answer(op, c, hdr); ok {
			return transport.Reply{Status: st, Header: rep}, nil
		}
	}
	if st, rep := m.c.fence(t, op, c); st != wire.StatusOK {
		return transport.Reply{Status: st, Header: rep}, nil
	}
	var payload, into []byte
	if src != nil {
		payload = src.Bytes()
	}
	if dst != nil {
		into = dst.Bytes()
	}
	st, rep, pushed := t.serve(m.c, op, c, hdr, payload, into)
	if op == wire.OpRead {
		m.c.Sent.Add(int64(pushed))
	}
	return transport.Reply{Status: st, Header: rep, Pushed: pushed}, nil
}

// spend simulates the queueing and service time of a request. A cancelled request leaves the queue. Mu is held, but
// released while waiting.
func (t *Target) spend(ctx context.Context, op wire.Op) error {
	d := t.takes[op]
	if d == 0 {
		return nil
	}
	t.Mu.Unlock()
	defer t.Mu.Lock()
	select {
	case t.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	time.Sleep(d)
	<-t.turn
	return ctx.Err()
}

// fence refuses ended sessions and old epochs of a slot.
func (c *Cluster) fence(t *Target, op wire.Op, h wire.Common) (wire.Status, []byte) {
	if !slices.Contains([]wire.Op{wire.OpPrepare, wire.OpRetag, wire.OpRead, wire.OpResolve, wire.OpOrder}, op) {
		return wire.StatusOK, nil
	}
	if t.ended[h.Session] {
		return wire.StatusSessionLost, nil
	}
	c.Mu.Lock()
	defer c.Mu.Unlock()
	if now := c.Map.Pools[0].Slots[h.Slot].Epoch; now != h.Epoch {
		return wire.StatusStaleEpoch, wire.AppendStaleEpoch(nil, now, c.Map.Epoch)
	}
	return wire.StatusOK, nil
}

func (t *Target) serve(c *Cluster, op wire.Op, h wire.Common, hdr, src, dst []byte) (wire.Status, []byte, int) {
	switch op {
	case wire.OpPrepare:
		st, rep := t.prepare(h, hdr, src)
		return st, rep, 0
	case wire.OpPrepares:
		all, _, err := wire.DecodePrepares(hdr, nil)
		if err != nil {
			return wire.StatusBadRequest, nil, 0
		}
		var answers []byte
		for _, p := range all {
			h, _ := wire.DecodeCommon(p.Header)
			st, rep := c.fence(t, wire.OpPrepare, h)
			if st == wire.StatusOK {
				st, rep = t.prepare(h, p.Header, src[:p.Length])
			}
			answers, src = wire.AppendRangeAnswer(answers, wire.RangeAnswer{Status: st, Header: rep}), src[p.Length:]
		}
		return wire.StatusOK, answers, 0
	case wire.OpRetag:
		r, _ := wire.DecodeRetag(hdr)
		v := t.find(h.Key, r.Old, r.Kind())
		if v == nil || v.done {
			return wire.StatusGone, nil, 0
		}
		if floor := t.Floors[h.Key]; !floor.Less(r.New) {
			return wire.StatusStaleTag, wire.AppendTagReply(nil, floor), 0
		}
		v.Tag = r.New
		t.sort(h.Key)
		return wire.StatusOK, nil, 0
	case wire.OpCommit, wire.OpAbort, wire.OpSync:
		_, entries, _ := wire.DecodeCommit(hdr) // a plain SYNC has no entries
		for i := range entries.Len() {
			e := entries.At(i)
			if v := t.find(e.Key, e.Tag, e.Kind); v != nil && op != wire.OpAbort {
				v.done = true
			} else if v != nil && !v.done {
				t.drop(e.Key, v)
			}
		}
		if op == wire.OpSync {
			return wire.StatusOK, wire.AppendTargetStat(nil, new(wire.TargetStat)), 0
		}
		return wire.StatusOK, wire.AppendCommitReply(nil, nil), 0
	case wire.OpRead:
		r, _ := wire.DecodeRead(hdr)
		return t.read(r, dst)
	case wire.OpResolve:
		r, _ := wire.DecodeTagRequest(hdr)
		t.Mu.Unlock() // resolve locks all members
		defer t.Mu.Lock()
		return c.resolve(h, r.Tag)
	case wire.OpOrder:
		var top rfs.Tag
		for i := range uint8(c.Layout.Width()) {
			key := h.Key
			key.Shard = i
			for _, v := range t.Shards[key] {
				top = maxOf(top, v.Tag)
			}
		}
		return wire.StatusOK, wire.AppendOrderReply(nil, &wire.OrderReply{Highest: top, Millis: 1000}), 0
	case wire.OpTrim:
		r, _ := wire.DecodeTagRequest(hdr)
		for key, vs := range t.Shards {
			if key.Inode == h.Key.Inode && key.Stripe >= h.Key.Stripe {
				t.Shards[key] = slices.DeleteFunc(vs, func(v *Version) bool { return v.Tag.Less(r.Tag) })
			}
		}
		return wire.StatusOK, nil, 0
	case wire.OpList:
		return t.list(hdr, dst)
	}
	return wire.StatusUnknownOp, nil, 0
}

func (t *Target) list(hdr, dst []byte) (wire.Status, []byte, int) {
	if len(dst) < t.ListBytes {
		return wire.StatusUnavailable, wire.AppendTooLong(nil, t.ListBytes), 0
	}
	l, _ := wire.DecodeList(hdr)
	var keys []rfs.ShardKey
	for key, vs := range t.Shards {
		if len(vs) > 0 && vs[0].slot == l.Slot && l.Key.Compare(key) <= 0 {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, rfs.ShardKey.Compare)
	var rep wire.ListReply
	page := dst[:0]
	for _, key := range keys {
		if rep.Count == l.Max {
			rep.More, rep.NextInode, rep.NextStripe = true, key.Inode, key.Stripe
			break
		}
		rep.Count++
		b, above := t.Base(key)
		vs := above
		if b.done {
			vs = append([]*Version{b}, above...)
		}
		page = wire.AppendListed(page, key, len(vs))
		for _, v := range vs {
			x := wire.Version{Tag: v.Tag, Kind: v.kind, W: v.w, Length: v.length}
			if v.done {
				x.State = wire.Complete
			}
			page = wire.AppendVersion(page, &x, v.segs)
		}
	}
	return wire.StatusOK, wire.AppendListReply(nil, &rep), len(page)
}

func maxOf(tags ...rfs.Tag) rfs.Tag { return slices.MaxFunc(tags, rfs.Tag.Compare) }

func (t *Target) find(key rfs.ShardKey, tag rfs.Tag, kind wire.Kind) *Version {
	for _, v := range t.Shards[key] {
		if v.Tag == tag && v.kind == kind {
			return v
		}
	}
	return nil
}

func (t *Target) sort(key rfs.ShardKey) {
	slices.SortFunc(t.Shards[key], func(a, b *Version) int {
		return cmp.Or(a.Tag.Compare(b.Tag), -cmp.Compare(a.kind, b.kind))
	})
}

func (t *Target) drop(key rfs.ShardKey, v *Version) {
	t.Shards[key] = slices.DeleteFunc(t.Shards[key], func(o *Version) bool { return o == v })
}

func (t *Target) prepare(h wire.Common, hdr, src []byte) (wire.Status, []byte) {
	p, segs, crcs, err := wire.DecodePrepare(hdr)
	if err != nil {
		return wire.StatusBadRequest, []byte(err.Error())
	}
	if int(p.Length) != len(src) {
		return wire.StatusBadRequest, fmt.Appendf(nil, "%d bytes, length %d", len(src), p.Length)
	}
	v := &Version{Tag: p.Tag, slot: h.Slot, kind: p.Kind(), w: p.W, length: p.Length, Data: bytes.Clone(src), done: h.Flags&wire.FlagComplete != 0}
	for i := range segs.Len() {
		v.segs = append(v.segs, segs.At(i))
	}
	if !bytes.Equal(crcBytes(h.Key, v), crcs) {
		return wire.StatusBadPayload, nil
	}
	if t.find(h.Key, v.Tag, v.kind) != nil {
		return wire.StatusOK, nil
	}
	top := t.Floors[h.Key]
	for _, o := range t.Shards[h.Key] {
		top = maxOf(top, o.Tag)
	}
	if !top.Less(v.Tag) {
		return wire.StatusStaleTag, wire.AppendTagReply(nil, top)
	}
	t.Shards[h.Key] = append(t.Shards[h.Key], v)
	t.sort(h.Key)
	if wire.AsksFlush(h.Flags) {
		return wire.StatusOK, wire.AppendFlushed(nil, 0, new(wire.TargetStat))
	}
	return wire.StatusOK, nil
}

// crcBytes is the list of checksums of a version's payload.
func crcBytes(key rfs.ShardKey, v *Version) (b []byte) {
	add := func(shard uint8, off uint32, p []byte) {
		for _, c := range crc.Of(key.Inode, key.Stripe, shard).Append(nil, off, p) {
			b = binary.LittleEndian.AppendUint32(b, c)
		}
	}
	if v.kind == wire.Full {
		add(key.Shard, 0, v.Data)
		return b
	}
	at := uint32(0)
	for _, g := range v.segs {
		if !g.Zero {
			add(g.Shard, g.Off, v.Data[at:at+g.Len])
			at += g.Len
		}
	}
	return b
}

// Base returns the newest complete Full version, and the versions after it.
func (t *Target) Base(key rfs.ShardKey) (b *Version, above []*Version) {
	vs := t.Shards[key]
	for i := len(vs) - 1; i >= 0; i-- {
		if vs[i].kind == wire.Full && vs[i].done {
			return vs[i], vs[i+1:]
		}
	}
	return &Version{}, vs
}

func (t *Target) read(r wire.Read, dst []byte) (wire.Status, []byte, int) {
	if r.Flags&wire.FlagExact != 0 {
		v := t.find(r.Key, r.Tag, wire.Full)
		if v == nil {
			return wire.StatusGone, nil, 0
		}
		return push(r, &wire.ReadReply{Tag: v.Tag, Base: v.Tag, BaseW: v.w, Length: v.length}, v.Data, dst)
	}
	b, above := t.Base(r.Key)
	rep := &wire.ReadReply{Tag: b.Tag, Base: b.Tag, BaseW: b.w, Length: b.length}
	want := r.Key.Shard
	if r.Flags&wire.FlagOverlays != 0 {
		want = r.Want
	}
	data := b.Data
	if len(above) > 0 {
		data = bytes.Clone(data)
	}
	var over stripebuf.Extents[uint32]
	for _, v := range above {
		at := uint32(0)
		touches := v.kind == wire.Full
		for _, g := range v.segs {
			p := make([]byte, g.Len)
			if !g.Zero {
				at += uint32(copy(p, v.Data[at:]))
			}
			if g.Shard != want || g.Off >= r.Off+r.N || g.Off+g.Len <= r.Off {
				continue
			}
			touches = true
			if n := int(g.Off + g.Len); len(data) < n {
				data = append(data, make([]byte, n-len(data))...)
			}
			copy(data[g.Off:], p)
			over.Add(g.Off, g.Off+g.Len)
			rep.Tag, rep.Length = v.Tag, max(rep.Length, g.Off+g.Len)
		}
		if v.done {
			rep.Tag = v.Tag
		} else if touches {
			rep.Unresolved = v.Tag
		}
	}
	if !rep.Unresolved.IsZero() {
		return wire.StatusUnresolved, wire.AppendReadReply(nil, rep, nil, nil), 0
	}
	if r.Flags&wire.FlagOverlays == 0 {
		return push(r, rep, data, dst)
	}
	var segs []wire.Segment
	var crcs []uint32
	n := 0
	for _, x := range over {
		x.Off, x.End = max(x.Off, r.Off), min(x.End, r.Off+r.N)
		if x.Off < x.End {
			segs = append(segs, wire.Segment{Shard: want, Off: x.Off, Len: x.Len()})
			crcs = crc.Of(r.Key.Inode, r.Key.Stripe, want).Append(crcs, x.Off, data[x.Off:x.End])
			n += copy(dst[n:], data[x.Off:x.End])
		}
	}
	return wire.StatusOK, wire.AppendReadReply(nil, rep, segs, crcs), n
}

// push answers a READ with the part of data that lies in the requested range.
func push(r wire.Read, rep *wire.ReadReply, data, dst []byte) (wire.Status, []byte, int) {
	p := data[min(int(r.Off), len(data)):min(int(r.Off+r.N), len(data))]
	crcs := crc.Of(r.Key.Inode, r.Key.Stripe, r.Key.Shard).Append(nil, r.Off, p)
	return wire.StatusOK, wire.AppendReadReply(nil, rep, nil, crcs), copy(dst, p)
}

// resolve plays the slot's leader, with direct access to all members' versions. Its decisions about versions up to
// floor are final, because the members accept no more such versions.
func (c *Cluster) resolve(h wire.Common, floor rfs.Tag) (wire.Status, []byte, int) {
	c.resolving.Lock()
	defer c.resolving.Unlock()
	c.Mu.Lock()
	slot := c.Map.Pools[0].Slots[h.Slot]
	live := map[int]*Target{}
	for i, id := range slot.Members {
		if c.Map.IsUp(id) {
			live[i] = c.Stores[id]
		}
	}
	c.Mu.Unlock()
	type id struct {
		tag  rfs.Tag
		kind wire.Kind
	}
	have := map[id]map[int]*Version{}
	for i, t := range live {
		t.Mu.Lock()
		defer t.Mu.Unlock()
		key := h.Key
		key.Shard = uint8(i)
		t.Floors[key] = maxOf(t.Floors[key], floor)
		for _, v := range t.Shards[key] {
			if floor.Less(v.Tag) {
				continue
			}
			n := id{v.Tag, v.kind}
			if have[n] == nil {
				have[n] = map[int]*Version{}
			}
			have[n][i] = v
		}
	}
	for _, by := range have {
		forward := false
		for _, v := range by {
			forward = forward || v.done
			missing := 0
			for i := range live {
				if v.w.Has(uint8(i)) && by[i] == nil {
					missing++
				}
			}
			forward = forward || missing == 0
		}
		for i, v := range by {
			key := h.Key
			key.Shard = uint8(i)
			if forward {
				v.done = true
			} else {
				live[i].drop(key, v)
			}
		}
	}
	return wire.StatusOK, wire.AppendResolveReply(nil, &wire.ResolveReply{}), 0
}

// Answer installs f to intercept the target's requests. If f returns ok, its answer replaces the target's. f runs
// under Mu, and may be nil.
func (t *Target) Answer(f func(op wire.Op, c wire.Common, hdr []byte) (st wire.Status, rep []byte, ok bool)) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	t.answer = f
}

// Take makes the target serve requests of one kind serially, taking d for each.
func (t *Target) Take(op wire.Op, d time.Duration) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	t.takes = map[wire.Op]time.Duration{op: d}
}
