package rdma

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/zerocopy"
	"rfs/transport"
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
