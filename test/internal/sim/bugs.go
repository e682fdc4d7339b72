package sim

import (
	"context"
	"encoding/binary"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session"
	"rfs/server"
	"rfs/transport"
	"rfs/transport/wire"
)

// A bug is a deliberate defect, planted to check that the simulation finds it. It is injected between the processes
// and their network, so the shipped code has no trace of it.
type bug string

const (
	// noFencing makes targets accept requests of old epochs and of ended sessions, and serve on when the metadata service
	// no longer acknowledges them.
	noFencing bug = "no-fencing"
	// rashReader makes readers use the newest complete version when a newer one may be complete.
	rashReader bug = "rash-reader"
	// earlyCommit makes writers send COMMIT to each target as soon as that target has answered its PREPARE.
	earlyCommit bug = "early-commit"
	// rudeGuest makes clients reuse a shared file that they have given up, without asking the metadata service.
	rudeGuest bug = "rude-guest"
	// hastyAnswer acknowledges the recall of a read delegation before the client has dropped the directory's cached
	// names.
	hastyAnswer bug = "hasty-answer"
	// slowKernel has the kernel keep names after the client has answered their recall.
	slowKernel bug = "slow-kernel"
	// forgetfulWriter makes clients write without reserving space in the quotas.
	forgetfulWriter bug = "forgetful-writer"
	// earlyPurge deletes packs from targets while names point to them.
	earlyPurge bug = "early-purge"
	// nearWriter makes clients say that they wrote only to the first stripe of each file.
	nearWriter bug = "near-writer"
	// twoOwners gives a client leases of ranges that others may have, too.
	twoOwners bug = "two-owners"
	// falseClaim tells a client that its claim of a name succeeded, although the leader never saw the claim.
	falseClaim bug = "false-claim"
	// earlyFree deletes a sealed object once its file has stopped using it, although snapshots and clones still do.
	earlyFree bug = "early-free"
	// unsyncedCopy makes clients drop an extent before the targets have flushed its copy in the file's own object.
	unsyncedCopy bug = "unsynced-copy"
	// hastySnapshot answers the recall of a directory for a snapshot before the client has reported its changes there.
	hastySnapshot bug = "hasty-snapshot"
	// earlyClear makes a round of agreement clear the change sets before the members have flushed.
	earlyClear bug = "early-clear"
	// lostBorder removes the name of a border, although the directory's own group never hears of the rmdir.
	lostBorder bug = "lost-border"
	// wrongGroup has a further group free the shards of the other one's files, too.
	wrongGroup bug = "wrong-group"
)

// A tap is a transport that wraps each of its connections.
type tap struct {
	transport.Transport
	wrap func(transport.Conn) transport.Conn
}

func (t tap) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	c, err := t.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return t.wrap(c), nil
}

// A tapped is a connection from a client to a target. It injects the bugs of readers and writers.
type tapped struct {
	transport.Conn
	bug       bug
	countdown *countdown
	sealed    *sync.Map   // as in sharingMeta
	copied    atomic.Bool // the last PREPARE was for a file with extents
}

func (c *tapped) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (rep transport.Reply, err error) {
	if !c.countdown.pass(ctx, op == wire.OpPrepare, func() { rep, err = c.call(ctx, op, hdr, src, dst) }) {
		return transport.Reply{}, transport.ErrBroken
	}
	return rep, err
}

func (c *tapped) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if op == wire.OpSync && c.copied.Swap(false) {
		op = wire.OpTargetStat
	} else if op == wire.OpPrepare && c.bug == unsyncedCopy {
		p, _, _, _ := wire.DecodePrepare(hdr)
		_, shares := c.sealed.Load(p.Key.Inode)
		c.copied.Store(shares)
	}
	rep, err := c.Conn.Call(ctx, op, hdr, src, dst)
	switch {
	case err != nil:
	case op == wire.OpRead && c.bug == rashReader && rep.Status == wire.StatusUnresolved:
		return c.readComplete(ctx, hdr, rep, dst)
	case op == wire.OpPrepare && c.bug == earlyCommit && rep.Status == wire.StatusOK:
		err = c.commit(ctx, hdr)
	case op == wire.OpCommit && c.bug == earlyPurge:
		err = c.purge(ctx, hdr)
	}
	return rep, err
}

func (c *tapped) readComplete(ctx context.Context, hdr []byte, rep transport.Reply, dst transport.Buf) (transport.Reply, error) {
	r, err := wire.DecodeRead(hdr)
	if err != nil || r.Flags != 0 {
		return rep, err
	}
	have, _, _, err := wire.DecodeReadReply(rep.Header)
	if err != nil {
		return rep, err
	}
	r.Flags, r.Tag = wire.FlagExact, have.Base
	return c.Conn.Call(ctx, wire.OpRead, wire.AppendRead(nil, &r), nil, dst)
}

func (c *tapped) commit(ctx context.Context, hdr []byte) error {
	p, _, _, err := wire.DecodePrepare(hdr)
	if err != nil {
		return err
	}
	_, err = c.Conn.Call(ctx, wire.OpCommit, wire.AppendCommit(nil, &p.Common, []wire.CommitEntry{{Key: p.Key, Kind: p.Kind(), Tag: p.Tag}}), nil, nil)
	return err
}

// purge deletes the packs in a COMMIT.
func (c *tapped) purge(ctx context.Context, hdr []byte) error {
	q, entries, err := wire.DecodeCommit(hdr)
	for i := 0; i < entries.Len() && err == nil; i++ {
		q.Key = entries.At(i).Key
		if _, pack := attr.LastOf(q.Key.Inode); pack {
			_, err = c.Conn.Call(ctx, wire.OpDelete, wire.AppendCommon(nil, &q), nil, nil)
		}
	}
	return err
}

// unfenced is a storage daemon that accepts requests with any slot epoch.
type unfenced struct{ s *server.Server }

func (u unfenced) ServeRPC(ctx context.Context, r transport.Request) {
	if c, err := wire.DecodeCommon(r.Header()); err == nil {
		if p := u.s.Map().Pool(c.Pool); p != nil && int(c.Slot) < len(p.Slots) {
			binary.LittleEndian.PutUint32(r.Header()[epochAt:], uint32(p.Slots[c.Slot].Epoch))
		}
	}
	u.s.ServeRPC(ctx, r)
}

// unflushed is a storage daemon that injects earlyClear. When a round awaits its flush, it answers at once with the
// start of its run.
type unflushed struct {
	*server.Server
	store *chunkstore.Store
}

func (u unflushed) ServeRPC(ctx context.Context, r transport.Request) {
	const await = 3 // a step of CHANGES
	if c, err := wire.DecodeCommon(r.Header()); err == nil && r.Op() == wire.OpChanges && c.Flags == await {
		if set, _ := u.store.Changes(c.Pool, c.Slot, false); len(set.Runs) > 0 {
			hdr, _ := binary.Append([]byte{1, 0}, binary.LittleEndian, chunkstore.Position{Run: set.Runs[len(set.Runs)-1].Run})
			_ = r.Reply(wire.StatusOK, hdr, nil, 0)
			return
		}
	}
	u.Server.ServeRPC(ctx, r)
}

// epochAt is the offset of the slot's epoch in the header of a data request.
const epochAt = 68

// deafMeta wraps a daemon's metadata client for noFencing. It replaces a failed heartbeat's result with the last good
// reply, and hides ended sessions.
type deafMeta struct {
	server.Meta
	last atomic.Pointer[attr.HeartbeatReply]
}

func (d *deafMeta) Heartbeat(ctx context.Context, n rfs.NodeID, ts []attr.TargetReport, cursor uint32) (attr.HeartbeatReply, error) {
	r, err := d.Meta.Heartbeat(ctx, n, ts, cursor)
	if last := d.last.Load(); err != nil && last != nil {
		return *last, nil
	}
	r.Ended = nil
	if err == nil {
		d.last.Store(&r)
	}
	return r, err
}

// rudeMeta wraps a metadata client for rudeGuest. It reopens files that were given up without telling the service.
type rudeMeta struct {
	*session.Client
	mu   sync.Mutex
	idle map[rfs.InodeID]bool
	held map[rfs.InodeID]int // opens that the service does not know of
}

func (m *rudeMeta) Release(ino rfs.InodeID, mode attr.OpenMode) {
	m.mu.Lock()
	known := mode != attr.OpenRead || m.held[ino] == 0
	if !known {
		m.held[ino]--
	}
	m.idle[ino] = m.idle[ino] || mode == attr.Idle
	m.mu.Unlock()
	if known {
		m.Client.Release(ino, mode)
	}
}

func (m *rudeMeta) Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	m.mu.Lock()
	rude := mode == attr.OpenRead && m.idle[ino]
	if rude {
		m.held[ino]++
	} else {
		delete(m.idle, ino)
	}
	m.mu.Unlock()
	if !rude {
		return m.Client.Open(ctx, ino, mode)
	}
	a, err := m.GetattrLazy(ctx, ino)
	return attr.OpenResult{Attr: a}, err
}

// forgetfulMeta wraps a metadata client for forgetfulWriter. It never reserves quota.
type forgetfulMeta struct{ impatientMeta }

func (forgetfulMeta) Grow(context.Context, rfs.InodeID, int64, func() int64) error { return nil }

// nearMeta wraps a metadata client for nearWriter. It always reports that only one stripe was written.
type nearMeta struct{ impatientMeta }

func (m nearMeta) Commit(ctx context.Context, ino rfs.InodeID, s attr.CommitSpec) (attr.Attr, error) {
	s.Stripes = new(uint32(1))
	return m.impatientMeta.Commit(ctx, ino, s)
}

func (m nearMeta) CloseFile(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode, s attr.CommitSpec) (attr.Attr, error) {
	s.Stripes = new(uint32(1))
	return m.impatientMeta.CloseFile(ctx, ino, mode, s)
}

func (m nearMeta) Setattr(ctx context.Context, ino rfs.InodeID, s attr.SetAttr) (attr.Attr, error) {
	if s.Commit != nil {
		near := *s.Commit
		near.Stripes, s.Commit = new(uint32(1)), &near
	}
	return m.impatientMeta.Setattr(ctx, ino, s)
}

// greedyMeta wraps a metadata client for twoOwners. It grants range leases for writing without asking the service.
type greedyMeta struct{ impatientMeta }

func (m greedyMeta) UseRange(ctx context.Context, ino rfs.InodeID, use attr.RangeUse) (attr.Attr, attr.RangeLease, error) {
	if !use.Write {
		return m.impatientMeta.UseRange(ctx, ino, use)
	}
	a, err := m.GetattrLazy(ctx, ino)
	return a, attr.RangeLease{Number: math.MaxUint64, Held: []attr.Range{use.Range}}, err
}

// A hastyConn is a connection from a client to the metadata service that injects hastyAnswer or hastySnapshot.
type hastyConn struct {
	transport.Conn
	lent *sync.Map // the directories that the client has asked for, on any connection
	// snapshots is set for hastySnapshot, and counts the snapshots being created. The bug then affects delegations for
	// writing, and only while the count is positive.
	snapshots *atomic.Int32
}

// hastyTime is how long the client keeps using the names after their recall was acknowledged.
const hastyTime = 50 * time.Millisecond

func (c *hastyConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	var req metapb.Request
	if op == wire.OpMeta && proto.Unmarshal(hdr, &req) == nil && req.GetCommand().GetDelegate().GetShared() == (c.snapshots == nil) {
		c.lent.Store(req.GetCommand().GetDelegate().GetInode(), true)
	}
	if c.snapshots != nil && req.GetCommand().GetBatch() != nil {
		pause.For(ctx, hastyTime) // the network is slow
	}
	rep, err := c.Conn.Call(ctx, op, hdr, src, dst)
	var poll metapb.EventsRequest
	var news metapb.Response
	if op != wire.OpEvents || err != nil || proto.Unmarshal(hdr, &poll) != nil || proto.Unmarshal(rep.Header, &news) != nil {
		return rep, err
	}
	done := &metapb.Close{}
	for _, e := range news.GetEvents() {
		r := e.GetRecall()
		if _, lent := c.lent.Load(r.GetInode()); lent && r.GetNames() && (c.snapshots == nil || c.snapshots.Load() > 0) {
			done.Files = append(done.Files, &metapb.CloseOne{Inode: r.GetInode(), Mode: uint32(attr.OpenRead | attr.OpenWrite | attr.Unwritten)})
		}
	}
	if len(done.GetFiles()) > 0 {
		cmd := &metapb.Command{Nonce: random.Uint64() | 1, Seq: 1, Session: poll.GetSession(), Time: time.Now().UnixNano(), Op: &metapb.Command_Close{Close: done}}
		if body, merr := proto.Marshal(&metapb.Request{Kind: &metapb.Request_Command{Command: cmd}, Version: uint32(placement.Newest)}); merr == nil {
			_, err = c.Conn.Call(ctx, wire.OpMeta, body, nil, nil)
		}
		pause.For(ctx, hastyTime)
	}
	return rep, err
}

// A claimingConn is a connection from a client to the metadata service that injects falseClaim.
type claimingConn struct{ transport.Conn }

func (c claimingConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	var req metapb.Request
	if op != wire.OpMeta || proto.Unmarshal(hdr, &req) != nil || !req.GetQuery().GetLookup().GetClaim() {
		return c.Conn.Call(ctx, op, hdr, src, dst)
	}
	req.GetQuery().GetLookup().Claim = false
	hdr, err := proto.Marshal(&req)
	if err != nil {
		return transport.Reply{}, err
	}
	rep, err := c.Conn.Call(ctx, op, hdr, src, dst)
	if err == nil && rep.Status == wire.StatusNotFound {
		rep.Header, err = proto.Marshal(&metapb.Response{Claim: 1, Joint: true})
	}
	return rep, err
}

// sharingMeta notes which files have extents.
type sharingMeta struct {
	impatientMeta
	sealed *sync.Map // maps a file's own object to one of the sealed objects that the file shares
}

func (m sharingMeta) Extents(ctx context.Context, ino rfs.InodeID, from int64) ([]attr.Extent, int64, attr.Shared, error) {
	all, upTo, of, err := m.impatientMeta.Extents(ctx, ino, from)
	if len(all) > 0 {
		m.sealed.Store(of.Object, all[0].Object)
	}
	return all, upTo, of, err
}

// freeingMeta wraps a metadata client for earlyFree. It deletes a sealed object as soon as the client has overwritten
// bytes that the file shared with it.
type freeingMeta struct {
	sharingMeta
	transport transport.Transport
}

func (m freeingMeta) UnshareBytes(ctx context.Context, op *metapb.Unshare) (attr.Attr, error) {
	a, err := m.impatientMeta.UnshareBytes(ctx, op)
	sealed, _ := m.sealed.Load(a.Object())
	if cm := m.CachedMap(); err == nil && sealed != nil {
		for _, t := range cm.Targets {
			if conn, err := m.transport.Dial(ctx, cm.NodeOf(t.ID).Addr); err == nil {
				_, _ = conn.Call(ctx, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: t.ID, Key: rfs.ShardKey{Inode: sealed.(rfs.InodeID)}, Pool: a.Layout.Pool}), nil, nil)
				_ = conn.Close()
			}
		}
	}
	return a, err
}

// A peerConn is a connection of a metadata replica that injects lostBorder or wrongGroup.
type peerConn struct {
	transport.Conn
	bug bug
}

func (c peerConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	switch {
	case c.bug == lostBorder && op == wire.OpMeta && removesTop(hdr):
		return transport.Reply{}, nil
	case c.bug == wrongGroup && op == wire.OpPurge:
		if r, err := wire.DecodeInodeRequest(hdr); err == nil {
			r.Inodes = inAllBlocks(r.Inodes)
			hdr = wire.AppendInodeRequest(nil, &r)
		}
	case c.bug == wrongGroup && op == wire.OpRelay:
		if r, err := wire.DecodeRelay(hdr); err == nil {
			r.Inodes = inAllBlocks(r.Inodes)
			hdr = wire.AppendRelay(nil, &r)
		}
	}
	return c.Conn.Call(ctx, op, hdr, src, dst)
}

// removesTop reports whether a request to a further group delivers the intent of an rmdir.
func removesTop(hdr []byte) bool {
	const prefix, deliver, intent, rmdir = 2, 10, 3, 5 // raftmeta/internal/route and grouppb
	var req metapb.Request
	if len(hdr) < prefix || hdr[0] != 0 || proto.Unmarshal(hdr[prefix:], &req) != nil {
		return false
	}
	return fieldOf(fieldOf(fieldOf(req.GetCommand().GetGroup().GetOp(), deliver), intent), rmdir) != nil
}

// fieldOf returns the bytes of a field of an encoded message, or nil.
func fieldOf(m []byte, want protowire.Number) []byte {
	for len(m) > 0 {
		number, typ, tag := protowire.ConsumeTag(m)
		value := m[tag : tag+protowire.ConsumeFieldValue(number, typ, m[tag:])]
		if m = m[tag+len(value):]; number != want {
			continue
		}
		if typ == protowire.BytesType {
			value, _ = protowire.ConsumeBytes(value)
		}
		return value
	}
	return nil
}

// inAllBlocks adds to a list of removed files those that have the same numbers within the other further group's block.
func inAllBlocks(l wire.Inodes) wire.Inodes {
	const block, firstLent = 1 << 32, 128
	var all []rfs.InodeRange
	for r := range l.From(0) {
		if all = append(all, r); r.First/block&^1 == firstLent {
			all = append(all, rfs.InodeRange{First: r.First ^ block, End: r.End ^ block})
		}
	}
	if len(all) == 0 {
		return l
	}
	return wire.PackInodes(rfs.JoinInodes(all), 1<<16)[0]
}
