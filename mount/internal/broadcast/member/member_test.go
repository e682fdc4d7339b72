package member

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/invariants"
	"rfs/internal/base/pause"
	"rfs/internal/base/testseed"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/swarm"
	"rfs/internal/simnet"
	"rfs/internal/tree/merkle"
	"rfs/transport"
	"rfs/transport/wire"
)

// The simulation runs real members and a real judge in virtual time. A piece has 256 bytes, and takes a link the time
// of 1 MiB.
const (
	simPiece  = 256
	scale     = diskcache.MaxPiece / simPiece
	simBundle = bundleLeaves * simPiece
	linkRate  = 125e6 // bytes per second, in each direction
	latency   = 100 * time.Microsecond
)

// A link carries one chunk after the other.
type link struct {
	rate float64
	free time.Time
}

// take reserves a link for some bytes, and returns when they begin and end.
func (w *world) take(l *link, bytes int) (begin, end time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if begin = time.Now(); l.free.After(begin) {
		begin = l.free
	}
	l.free = begin.Add(time.Duration(float64(bytes) / l.rate * 1e9))
	return begin, l.free
}

// A world has nodes, and targets that together are as fast as one node.
type world struct {
	t     *testing.T
	files []int64 // their sizes, by inode
	nodes []*simNode
	rng   *rand.Rand
	valid sync.Map // signatures

	mu      sync.Mutex // guards all links, and the next two
	targets link
	sent    int64 // by the targets
	passed  int64 // among the nodes
}

type simNode struct {
	*world
	up, down link
	member   *Member
	life     context.Context
	kill     context.CancelFunc
	tamper   func(request, reply, payload []byte) // changes what it sends
	broken   atomic.Bool                          // its cache takes nothing
	cache    sync.Map
}

func newWorld(t *testing.T, nodes int, files ...int64) *world {
	w := &world{t: t, files: files, targets: link{rate: linkRate}, rng: rand.New(rand.NewPCG(testseed.Of(t), 0))}
	for range nodes {
		n := &simNode{world: w, up: link{rate: linkRate}, down: link{rate: linkRate}}
		n.life, n.kill = context.WithCancel(t.Context())
		w.nodes = append(w.nodes, n)
	}
	return w
}

// carry takes the time of a payload from one link to another. Transfers share a link, since each has one chunk under
// way.
func (w *world) carry(ctx context.Context, from, to *link, payload int) error {
	for left := payload * scale; left > 0; left -= diskcache.MaxPiece {
		begin, sent := w.take(from, min(left, diskcache.MaxPiece))
		if !pause.For(ctx, time.Until(begin)) {
			return ctx.Err()
		}
		if _, received := w.take(to, min(left, diskcache.MaxPiece)); !pause.For(ctx, max(time.Until(sent), time.Until(received))) {
			return ctx.Err()
		}
	}
	return nil
}

func (w *world) size() (n int64) {
	for _, size := range w.files {
		n += size
	}
	return n
}

// alone returns the time that one node needs to read all from the targets.
func (w *world) alone() time.Duration { return time.Duration(float64(w.size()*scale) / linkRate * 1e9) }

func content(p Part) (diskcache.Piece, []byte) {
	key := diskcache.Key(le.AppendUint64(le.AppendUint64(nil, uint64(p.Inode)), uint64(p.Off)))
	return diskcache.Piece{Key: key, Size: p.Size}, bytes.Repeat(key[:], simPiece/len(key))[:p.Size]
}

func (n *simNode) Seed(ctx context.Context, parts []Part) (s Seeded, _ error) {
	for _, part := range parts {
		p, b := content(part)
		if !n.Has(p.Key) {
			s.Read += int64(p.Size)
		}
		s.Pieces = append(s.Pieces, Piece{p, merkle.Leaf(b)})
	}
	n.mu.Lock()
	n.sent += s.Read
	n.mu.Unlock()
	err := n.carry(ctx, &n.targets, &n.down, int(s.Read))
	for i := 0; i < len(parts) && err == nil; i++ {
		p, b := content(parts[i])
		err = n.Write(ctx, p, b)
	}
	return s, err
}

func (n *simNode) Write(_ context.Context, p diskcache.Piece, b []byte) error {
	if n.broken.Load() {
		return errors.New("the disk is gone")
	}
	if _, want := content(Part{rfs.InodeID(le.Uint64(p.Key[:])), int64(le.Uint64(p.Key[8:])), p.Size}); !bytes.Equal(b, want) {
		n.t.Errorf("wrong bytes reach a cache under the key %x", p.Key)
	}
	n.cache.Store(p.Key, slices.Clone(b))
	return nil
}

func (n *simNode) Read(_ context.Context, p diskcache.Piece, b []byte) bool {
	has, ok := n.cache.Load(p.Key)
	return ok && copy(b, has.([]byte)) == p.Size
}

func (n *simNode) Keep(_ context.Context, p diskcache.Piece) bool { return n.Has(p.Key) }
func (n *simNode) Flush(context.Context) error                    { return nil }
func (n *simNode) Has(key diskcache.Key) bool                     { _, ok := n.cache.Load(key); return ok }

type heap []byte

func (heap) Get(_ context.Context, n int) (transport.Buf, error) { return make(heap, n), nil }
func (h heap) Bytes() []byte                                     { return h }
func (heap) Retain()                                             {}
func (heap) Release()                                            {}

// A simConn calls a member. One that is dead never answers.
type simConn struct {
	transport.Conn
	from, to *simNode
}

func (simConn) Close() error { return nil }

func (c simConn) Call(ctx context.Context, op wire.Op, hdr []byte, _, dst transport.Buf) (transport.Reply, error) {
	r := &simRequest{op: op, hdr: hdr, dst: heap(nil)}
	if dst != nil {
		r.dst = dst
	}
	pause.For(ctx, latency)
	c.to.member.ServeRPC(ctx, r)
	if c.to.tamper != nil {
		c.to.tamper(hdr, r.reply.Header, r.dst.Bytes()[:r.reply.Pushed])
	}
	if c.to.life.Err() == nil && c.to.carry(ctx, &c.to.up, &c.from.down, r.reply.Pushed) == nil && c.to.life.Err() == nil && ctx.Err() == nil {
		c.to.mu.Lock()
		defer c.to.mu.Unlock()
		c.to.passed += int64(r.reply.Pushed)
		return r.reply, nil
	}
	<-ctx.Done()
	return transport.Reply{}, ctx.Err()
}

type simRequest struct {
	transport.Request
	op    wire.Op
	hdr   []byte
	dst   transport.Buf
	reply transport.Reply
}

func (r *simRequest) Op() wire.Op    { return r.op }
func (r *simRequest) Header() []byte { return r.hdr }
func (r *simRequest) CapLen() int    { return len(r.dst.Bytes()) }

func (r *simRequest) Reply(st wire.Status, hdr []byte, push transport.Buf, n int) error {
	if r.reply = (transport.Reply{Status: st, Header: slices.Clone(hdr), Pushed: n}); n > 0 {
		copy(r.dst.Bytes(), push.Bytes()[:n])
	}
	return nil
}

// An outcome is the end of a round.
type outcome struct {
	verdicts []swarm.Verdict
	again    bool
	took     time.Duration   // until the judge has ended it
	done     []time.Duration // until each node had all; 0: never
}

// round does what the command does, with the nodes that live. They know each other in an order that the seed decides.
func (w *world) round(leader int, spent int64) (o outcome) {
	var peers []swarm.Peer
	began, judge := time.Now(), swarm.NewJudge(time.Now(), len(w.nodes), leader)
	for _, i := range w.rng.Perm(len(w.nodes)) {
		if w.nodes[i].life.Err() == nil {
			peers = append(peers, swarm.Peer{Node: i, Addr: strconv.Itoa(i)})
		} else {
			judge.Lose(i, "dead before")
		}
	}
	for i, p := range peers {
		w.nodes[p.Node].join(swarm.Role{Node: p.Node, Peers: swarm.Neighbours(peers, i), Tracker: strconv.Itoa(leader), Spent: spent}, p.Node == leader)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	end := make(chan struct{})
	o.done = make([]time.Duration, len(w.nodes))
	for _, p := range peers {
		n := w.nodes[p.Node]
		ctx, cancel := context.WithCancel(n.life)
		wg.Go(func() { <-end; cancel() })
		wg.Go(func() { n.member.Run(ctx) })
		wg.Go(func() {
			for s := n.member.Status(ctx); ctx.Err() == nil; s = n.member.Status(ctx) {
				mu.Lock()
				if judge.Hear(time.Now(), p.Node, s); s.Done && o.done[p.Node] == 0 {
					o.done[p.Node] = time.Since(began)
				}
				mu.Unlock()
			}
		})
	}
	for over := false; !over; {
		pause.For(w.t.Context(), 50*time.Millisecond)
		mu.Lock()
		if over, o.again = judge.Over(time.Now()); over {
			o.verdicts, o.took = judge.Verdicts(time.Now()), time.Since(began)
		}
		mu.Unlock()
	}
	close(end)
	wg.Wait()
	w.t.Logf("%d nodes: over after %v, the last has all after %v, one alone needs %v; the targets have sent %.2f times the size, the nodes %.2f times each",
		len(w.nodes), o.took, slices.Max(o.done), w.alone(), float64(w.sent)/float64(w.size()), float64(w.passed)/float64(w.size())/float64(len(w.nodes)))
	if w.sent > 2*w.size() {
		w.t.Errorf("the targets have sent %d bytes of %d", w.sent, w.size())
	}
	return o
}

func (n *simNode) join(r swarm.Role, leads bool) {
	cfg := Config{Role: r, Cache: n, Capacity: 1 << 40, In: heap{}, Out: heap{}, piece: simPiece, verify: n.verify}
	cfg.Dial = func(_ context.Context, addr string) (transport.Conn, error) {
		i, err := strconv.Atoi(addr)
		return simConn{from: n, to: n.nodes[i]}, err
	}
	if leads {
		cfg.List = n.list
	}
	n.member = New(cfg)
}

// verify checks each good signature once for all nodes, which saves most of the simulation's time.
func (w *world) verify(key ed25519.PublicKey, message, signature []byte) bool {
	all := string(key) + string(signature) + string(message)
	if _, ok := w.valid.Load(all); !ok && !ed25519.Verify(key, message, signature) {
		return false
	}
	w.valid.Store(all, nil)
	return true
}

func (w *world) list(_ context.Context, p *Plan) error {
	for ino, size := range w.files {
		p.Add(rfs.InodeID(ino), size)
	}
	return nil
}

// expect checks that all nodes but the faulty ones had each piece within a time, and that no other node is named.
func (w *world) expect(o outcome, within time.Duration, faulty ...int) {
	w.t.Helper()
	all := &Plan{piece: simPiece}
	_ = w.list(w.t.Context(), all)
	for i, v := range o.verdicts {
		if slices.Contains(faulty, i) {
			continue
		}
		lacks := slices.ContainsFunc(all.parts, func(part Part) bool { p, _ := content(part); return !w.nodes[i].Has(p.Key) })
		if lacks || !v.Done || v.Cached != w.size() || o.done[i] > within || v.Gone || len(v.Accused) > 0 {
			w.t.Fatalf("node %d after %v, of at most %v: lacks a piece: %v, %+v", i, o.done[i], within, lacks, v)
		}
	}
}

func TestHundredNodesTakeAtMostTwiceTheTimeOfOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := 100
		if invariants.Enabled { // the race detector's work grows with the square of the goroutines
			nodes = testseed.Steps(4, nodes)
		}
		w := newWorld(t, nodes, int64(testseed.Steps(64, 256))*simBundle)
		w.expect(w.round(0, 0), 2*w.alone())
	})
}

func TestThousandNodes(t *testing.T) {
	if testseed.Steps(true, false) {
		t.Skip("runs with -seed")
	}
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1000, 128*simBundle)
		w.expect(w.round(0, 0), 2*w.alone())
	})
}

func TestFewNodesAndOddFiles(t *testing.T) {
	files := append([]int64{0, 1, simPiece + 1, 3 * simBundle, simBundle - 1, 5*simBundle + 1}, slices.Repeat([]int64{3}, 3*bundlePieces)...)
	for _, nodes := range []int{1, 2, 3} {
		simnet.Run(t, fmt.Sprint(nodes), func(t *testing.T) {
			w := newWorld(t, nodes, files...)
			if w.expect(w.round(0, 0), 2*w.alone()); w.sent != w.size() {
				t.Errorf("the targets have sent %d bytes, want %d", w.sent, w.size())
			}
			w.sent, w.passed = 0, 0
			if w.expect(w.round(0, 0), w.alone()/4); w.sent+w.passed > 0 {
				t.Errorf("a second broadcast moves %d and %d bytes", w.sent, w.passed)
			}
		})
	}
	simnet.Run(t, "nothing", func(t *testing.T) {
		w := newWorld(t, 3, 0)
		w.expect(w.round(0, 0), patience)
	})
}

// forge changes a table as a liar would who wants other bytes accepted.
func forge(request, reply, _ []byte) {
	if request[0] == askTable {
		reply[len(reply)-1]++
	}
}

func damage(_, _, payload []byte) {
	if len(payload) > 0 {
		payload[len(payload)-1]++
	}
}

func TestAFaultyNodeIsNamedAndDelaysNobodyForLong(t *testing.T) {
	lies := func(v swarm.Verdict) bool { return len(v.Accused[swarm.Lies]) > 0 }
	for name, c := range map[string]struct {
		fault func(n *simNode)
		named func(swarm.Verdict) bool
	}{
		"dies":           {func(n *simNode) { time.AfterFunc(time.Duration(n.rng.Int64N(int64(n.alone()))), n.kill) }, func(v swarm.Verdict) bool { return v.Gone }},
		"sends slowly":   {func(n *simNode) { n.up.rate /= 100 }, func(v swarm.Verdict) bool { return len(v.Accused[swarm.Slow]) > 0 }},
		"is slow":        {func(n *simNode) { n.up.rate, n.down.rate = linkRate/20, linkRate/20 }, func(v swarm.Verdict) bool { return !v.Done && !v.Gone }},
		"damages bytes":  {func(n *simNode) { n.tamper = damage }, lies},
		"forges tables":  {func(n *simNode) { n.tamper = forge }, lies},
		"loses its disk": {func(n *simNode) { time.AfterFunc(n.alone()/2, func() { n.broken.Store(true); n.cache.Clear() }) }, func(v swarm.Verdict) bool { return v.Err != "" }},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			w := newWorld(t, testseed.Steps(5, 100), int64(testseed.Steps(32, 128))*simBundle)
			bad := w.rng.IntN(len(w.nodes))
			c.fault(w.nodes[bad])
			leader := bad
			if name == "dies" {
				leader = (bad + 1) % len(w.nodes)
			}
			o := w.round(leader, 0)
			within := 2*w.alone() + 4*patience
			if w.expect(o, within, bad); !c.named(o.verdicts[bad]) || o.again || o.took > within*3/2+swarm.Grace {
				t.Errorf("after %v, again %v: %+v", o.took, o.again, o.verdicts[bad])
			}
		})
	}
}

func TestASecondRoundFollowsTheLeadersDeath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, testseed.Steps(4, 100), int64(testseed.Steps(32, 256))*simBundle)
		time.AfterFunc(w.alone()/4, w.nodes[0].kill)
		o := w.round(0, 0)
		if !o.again || !o.verdicts[0].Gone || o.took > w.alone()/4+swarm.Silence+patience {
			t.Fatalf("after %v, again %v: %+v", o.took, o.again, o.verdicts[0])
		}
		w.expect(w.round(1, w.sent), 2*w.alone(), 0)
	})
}

// Each node has to get all from the targets here, which would be three times the size.
func TestTheTargetsSendNoMoreIfAllNodesLie(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3, 24*simBundle)
		for _, n := range w.nodes {
			n.tamper = damage
		}
		o := w.round(0, 0)
		if !slices.Contains(o.done, 0) || slices.ContainsFunc(o.verdicts, func(v swarm.Verdict) bool { return len(v.Accused[swarm.Lies]) == 0 }) {
			t.Errorf("%+v", o.verdicts)
		}
	})
}

func TestAMemberServesOnlyItsBundles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, simBundle)
		w.round(0, 0)
		for _, c := range []struct {
			node    int
			request []byte
			free    int
			want    wire.Status
		}{
			{1, about(askBytes, 0), simBundle, wire.StatusOK},
			{1, about(askBytes, 0), simBundle - 1, wire.StatusBadRequest},
			{1, about(askBytes, 1), simBundle, wire.StatusNotFound},
			{1, about(askTable, 1<<32-1), 0, wire.StatusNotFound},
			{1, append(about(askHave, 1<<32-1), 0), 0, wire.StatusOK},
			{1, []byte{askTable, 0}, 0, wire.StatusBadRequest},
			{1, []byte{askClaim}, 0, wire.StatusBadRequest},
			{0, about(askClaim, 1<<32-1), 0, wire.StatusNotFound},
			{0, about(askSeal, 0), 0, wire.StatusBadRequest},
			{0, nil, 0, wire.StatusBadRequest},
		} {
			r := &simRequest{op: wire.OpSwarm, hdr: c.request, dst: make(heap, c.free)}
			if w.nodes[c.node].member.ServeRPC(t.Context(), r); r.reply.Status != c.want || len(r.reply.Header) > 0 {
				t.Errorf("%x at node %d: %+v, want %v", c.request, c.node, r.reply, c.want)
			}
		}
	})
}
