package rdma

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/zerocopy"
	"rfs/transport"
	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs/roce"
	"rfs/verbs/roce/rocetest"
	"rfs/verbs/roce/udp"
)

// foreign is a part of a program's buffer.
type foreign []byte

func (f foreign) Bytes() []byte { return f }
func (foreign) Retain()         {}
func (foreign) Release()        {}

func newProgramRegion(t *testing.T, size int) *zerocopy.Region {
	mem, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON)
	if err != nil {
		t.Fatal(err)
	}
	r := &zerocopy.Region{Bytes: mem}
	t.Cleanup(func() { r.Close(); _ = unix.Munmap(mem) })
	return r
}

func TestBuffersOfPrograms(t *testing.T) {
	for name, open := range map[string]func(testing.TB) *world{
		"sim":  func(t testing.TB) *world { w, _ := simWorld(t); return w },
		"fake": fakeWorld, "device": deviceWorld,
		"roce": func(t testing.TB) *world {
			outsideTheRig(t)
			a := rocetest.Loopback(0)
			return &world{p: roce.New(udp.Carriers{Addrs: []netip.Addr{a}}), server: a.String(), client: a.String(), mem: newArena(t)}
		},
	} {
		t.Run(name, func(t *testing.T) { testBuffersOfPrograms(t, open(t)) })
	}
}

// A region takes a server's bytes from Expose until Close, and only within what the arena leaves of the memlock limit.
func testBuffersOfPrograms(t *testing.T, w *world) {
	const size = 64 << 10
	outlives := newProgramRegion(t, size) // it is closed after its device
	near := w.fabric(t)
	near.lockable.Store(2 * size)
	l, addr := w.listen(t)
	payload := get(t, w, size/2)
	copy(payload.Bytes(), bytes.Repeat([]byte{1}, size))
	serve(t, mustNew(t, w.config(w.fabric(t))), l, func(_ context.Context, r transport.Request) { _ = r.Reply(wire.StatusOK, nil, payload, r.CapLen()) })
	c := dial(t, mustNew(t, w.config(near)), addr)
	read := func(r *zerocopy.Region) error {
		_, err := c.Call(t.Context(), wire.OpTest, nil, nil, foreign(r.Bytes[size/2:]))
		return err
	}
	r, before := newProgramRegion(t, size), near.Stats().Regions
	if err := read(r); !errors.Is(err, errNotArena) {
		t.Fatalf("a read before Expose: %v", err)
	}
	for range 2 {
		if rdma, err := c.Expose(r); !rdma || err != nil || near.Stats().Regions != before+1 {
			t.Fatalf("RDMA %v, %d regions more: %v", rdma, near.Stats().Regions-before, err)
		}
	}
	if err := read(r); err != nil || bytes.IndexByte(r.Bytes, 1) != size/2 || bytes.Count(r.Bytes, []byte{1}) != size/2 {
		t.Fatalf("the region has %d bytes of the payload: %v", bytes.Count(r.Bytes, []byte{1}), err)
	}
	large := newProgramRegion(t, 2*size)
	if _, err := c.Expose(large); !errors.Is(err, errMemlock) {
		t.Fatalf("beyond the limit: %v", err)
	}
	r.Close()
	if err := read(r); !errors.Is(err, errNotArena) || near.Stats().Regions != before {
		t.Fatalf("a read after Close, with %d regions more: %v", near.Stats().Regions-before, err)
	}
	if _, err := c.Expose(outlives); err != nil || read(outlives) != nil || near.Stats().QPErrors > 0 || near.lockable.Load() != size {
		t.Fatalf("the next region: %v; %+v", err, near.Stats())
	}
}

func TestServersCannotReadBuffersOfPrograms(t *testing.T) {
	w, _ := simWorld(t)
	r := newProgramRegion(t, 64<<10)
	l, addr := w.listen(t)
	into := get(t, w, len(r.Bytes))
	ctx, cancel := context.WithCancel(t.Context())
	serve(t, mustNew(t, w.config(w.fabric(t))), l, func(ctx context.Context, q transport.Request) {
		if q.Pull(ctx, into, 0, q.PayloadLen()) == nil {
			t.Error("the server has read the buffer")
		}
		cancel()
	})
	cfg, dials := w.config(w.fabric(t)), 0
	cfg.Streams, cfg.Dial = 1, func(ctx context.Context, network, address string) (net.Conn, error) {
		if dials++; dials > 1 { // the refusal has broken the link
			cancel()
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	c := dial(t, mustNew(t, cfg), addr)
	if _, err := c.Expose(r); err != nil {
		t.Fatal(err)
	}
	if rep, err := c.Call(ctx, wire.OpTest, nil, foreign(r.Bytes), nil); err == nil && rep.Status == wire.StatusOK {
		t.Error("the call succeeds")
	}
}

// strided is n bytes in runs of a program's buffer.
type strided struct {
	foreign
	zerocopy.Stride
	n int
}

func (s strided) Bytes() []byte                        { return s.foreign[:s.First] }
func (s strided) Runs() ([]byte, zerocopy.Stride, int) { return s.foreign, s.Stride, s.n }

// A reply's payload goes to the runs of a strided dst, also if it is short or fills the first link's send queue.
func TestStridedReplies(t *testing.T) {
	w, _ := simWorld(t)
	r := newProgramRegion(t, 5<<20)
	payload := get(t, w, transport.MaxPayload)
	_, _ = rand.NewChaCha8([32]byte{}).Read(payload.Bytes())
	c, _ := w.pair(t, func(_ context.Context, q transport.Request) {
		_ = q.Reply(wire.StatusOK, nil, payload, int(binary.LittleEndian.Uint32(q.Header())))
	}, func(c *tcp.Config) { c.Streams = 1 })
	if _, err := c.Expose(r); err != nil || !c.Strides() {
		t.Fatalf("strides %v: %v", c.Strides(), err)
	}
	for _, x := range []struct {
		zerocopy.Stride
		room, pushed int
	}{
		{zerocopy.Stride{First: 4096, Run: 8192, Gap: 100}, 40000, 40000},
		{zerocopy.Stride{First: 4096, Run: 8192, Gap: 100}, 40000, 12289},
		{zerocopy.Stride{First: 4096, Run: 8192, Gap: 100}, 40000, 4096},
		{zerocopy.Stride{First: 4096, Run: 8192, Gap: 100}, 40000, 0},
		{zerocopy.Stride{First: 10, Run: 10, Gap: 1}, 100, 11},
		{zerocopy.Stride{First: 1, Run: 1, Gap: 1}, transport.MaxPayload, transport.MaxPayload},
	} {
		want, rest := make([]byte, x.room+1000), payload.Bytes()
		for at, n := range x.Runs(x.pushed) {
			rest = rest[copy(want[at:at+n], rest):]
		}
		got := r.Bytes[:len(want)]
		clear(got)
		rep, err := c.Call(t.Context(), wire.OpTest, binary.LittleEndian.AppendUint32(nil, uint32(x.pushed)), nil, strided{got, x.Stride, x.room})
		if err != nil || rep.Pushed != x.pushed || !bytes.Equal(got, want) {
			t.Errorf("%+v: %d bytes, or wrong ones: %v", x, rep.Pushed, err)
		}
	}
}

// withoutStrides is a Fabric whose offers lack the flag for strides, like those of releases up to 0.3.
type withoutStrides struct{ tcp.Fabric }

func (f withoutStrides) Open(local, remote net.Addr, stream int, client bool) (tcp.QPair, error) {
	q, err := f.Fabric.Open(local, remote, stream, client)
	return releasedOffer{q}, err
}

type releasedOffer struct{ tcp.QPair }

func (q releasedOffer) Offer() []byte {
	b := q.QPair.Offer()
	b[1] &^= 8
	return b
}

// A server that would write over the gaps never gets a strided call.
func TestNoStridesWithoutTheirOffer(t *testing.T) {
	w, _ := simWorld(t)
	r := newProgramRegion(t, 64<<10)
	for name, f := range map[string]tcp.Fabric{"released": withoutStrides{w.fabric(t)}, "tcp": nil} {
		l, addr := w.listen(t)
		server, client := w.config(nil), w.config(w.fabric(t))
		server.Fabric, server.FabricOnly, client.FabricOnly = f, f != nil, f != nil
		serve(t, mustNew(t, server), l, func(context.Context, transport.Request) { t.Errorf("%s: the call has arrived", name) })
		c := dial(t, mustNew(t, client), addr)
		if _, err := c.Expose(r); err != nil || c.Strides() {
			t.Fatalf("%s: strides %v: %v", name, c.Strides(), err)
		}
		dst := strided{r.Bytes, zerocopy.Stride{First: 8192, Run: 8192, Gap: 8192}, 16384}
		if _, err := c.Call(t.Context(), wire.OpTest, nil, nil, dst); err == nil {
			t.Errorf("%s: the call succeeds", name)
		}
	}
}
