package stripeio

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/client/internal/targettest"
	"rfs/internal/base/zerocopy"
	"rfs/rdma"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/transport/transporttest"
	"rfs/transport/wire"
	"rfs/verbs/sim"
)

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// toOne dials one address, whichever is asked for.
type toOne struct {
	transport.Transport
	addr transport.Addr
}

func (o toOne) Dial(ctx context.Context, _ transport.Addr) (transport.Conn, error) {
	return o.Transport.Dial(ctx, o.addr)
}

// overRDMA serves all targets behind a simulated device.
func overRDMA(t *testing.T, device *sim.Fabric, c *targettest.Cluster, a *arena.Arena) transport.Transport {
	log := slog.New(slog.DiscardHandler)
	f := must[*rdma.Fabric](t)(rdma.Open(rdma.Config{Memory: a, Provider: device, Log: log}))
	tr := must[*tcp.Transport](t)(tcp.New(tcp.Config{
		Key: transporttest.Key, Cluster: transporttest.Cluster, Fabric: f, FabricOnly: true, Streams: 1, Log: log, OwnCRC: func(wire.Op) bool { return true },
	}))
	l := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	targets := must[transport.Conn](t)(c.Dial(t.Context(), transport.Addr{}))
	ctx, stop := context.WithCancel(context.Background())
	served := make(chan error)
	go func() {
		served <- tr.Serve(ctx, l, transport.HandlerFunc(func(ctx context.Context, r transport.Request) {
			buf, _ := a.Get(context.Background(), max(r.PayloadLen(), r.CapLen(), 1))
			defer buf.Release()
			if r.Pull(ctx, buf, 0, r.PayloadLen()) == nil {
				rep, _ := targets.Call(ctx, r.Op(), r.Header(), buf, buf)
				_ = r.Reply(rep.Status, rep.Header, buf, rep.Pushed)
			}
		}))
	}()
	t.Cleanup(func() {
		stop()
		must[error](t)(<-served, f.Close())
	})
	return toOne{tr, transport.Addr{Network: "tcp", Address: l.Addr().String()}}
}

// Over RDMA the client copies no byte of a read in place. A region that the device refuses gets its bytes from the
// arena.
func TestReadsInPlaceCopyNothing(t *testing.T) {
	device := sim.New(sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}})
	_, o := startOver(t, func(c *targettest.Cluster, a *arena.Arena) transport.Transport { return overRDMA(t, device, c, a) })
	want := randomBytes(1, stripeSize)
	write(t, o, wire.Full, 0, 0, want)
	read := func(stripe uint32, in, n int, want []byte) (copied int64) {
		t.Helper()
		region := &zerocopy.Region{Bytes: must[[]byte](t)(unix.Mmap(-1, 0, 2*stripeSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON))}
		defer unix.Munmap(region.Bytes)
		defer region.Close()
		all := bytes.Repeat([]byte{7}, len(region.Bytes))
		copy(region.Bytes, all)
		copy(all[100:], want[in:in+n])
		o.ts.byID.Clear() // on a busy machine a target may have seemed slow
		before := o.ts.counts.Copied.Load()
		err := o.ReadZeroCopy(t.Context(), stripe, int64(in), region.Bytes[100:][:n], Expected{}, zerocopy.Dest{Region: region})
		if err != nil || !bytes.Equal(region.Bytes, all) {
			t.Fatalf("read %d at %d: byte %d of the region is wrong: %v", n, in, firstWrong(region.Bytes, all), err)
		}
		return o.ts.counts.Copied.Load() - before
	}
	if n := read(0, 0, stripeSize, want) + read(0, 8<<10, 100<<10, want) + read(1, 0, stripeSize, make([]byte, stripeSize)); n != 0 {
		t.Errorf("%d bytes were copied", n)
	}
	if n := read(0, 1, 64<<10, want); n != 64<<10 {
		t.Errorf("%d bytes were copied of a read that begins within a block", n)
	}
	device.SetMemlock(must[[]string](t)(device.Devices())[0], 1)
	if n := read(0, 0, stripeSize, want); n != stripeSize {
		t.Errorf("%d bytes were copied to a region beyond the memlock limit", n)
	}
}

// An in-place read sends one READ for each shard, and checks each block of each of its cells.
func TestReadsInPlaceByShard(t *testing.T) {
	device := sim.New(sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}})
	var spoil atomic.Int64 // 1 + the offset in its span of a byte that changes after each READ of shard 1
	region := &zerocopy.Region{Bytes: must[[]byte](t)(unix.Mmap(-1, 0, stripeSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON))}
	defer unix.Munmap(region.Bytes)
	defer region.Close()
	var reads atomic.Int64
	_, o := startOver(t, func(c *targettest.Cluster, a *arena.Arena) transport.Transport {
		return afterReads{overRDMA(t, device, c, a), func(dst transport.Buf) {
			reads.Add(1)
			if c, ok := dst.(*cellRead); ok && c.shard == 1 && spoil.Load() > 0 {
				c.span[spoil.Load()-1]++
			}
		}}
	})
	const cell, written = 16 << 10, stripeSize - 100_000
	want := randomBytes(1, stripeSize)
	clear(want[written:])
	write(t, o, wire.Full, 0, 0, want[:written])
	read := func(in, n int, end int64) bool {
		t.Helper()
		all := bytes.Repeat([]byte{7}, stripeSize)
		copy(region.Bytes, all)
		copy(all[in:in+n], want[in:])
		o.ts.byID.Clear() // on a busy machine a target may have seemed slow
		reads.Store(0)
		ok := o.readInPlace(t.Context(), 0, int64(in), region.Bytes[in:in+n], Expected{End: end}, region)
		if ok && !bytes.Equal(region.Bytes, all) {
			t.Fatalf("read %d at %d: byte %d of the region is wrong", n, in, firstWrong(region.Bytes, all))
		}
		return ok
	}
	for _, in := range []int{0, 4096, 3*cell + 8192} {
		for _, n := range []int{4 * cell, 5*cell + 4096, stripeSize - in} {
			if !read(in, n, 8*cell) || reads.Load() != 4 {
				t.Errorf("read %d at %d: failed, or took %d READs", n, in, reads.Load())
			}
		}
	}
	if read(0, stripeSize, 12*cell) {
		t.Error("a read succeeds although a shard lacks its third cell")
	}
	for _, at := range []int64{0, 4 * cell, 8*cell + 4096} {
		if spoil.Store(at + 1); read(0, stripeSize, 0) {
			t.Errorf("a wrong byte at %d of a shard's span passes", at)
		}
	}
}

// afterReads calls a function with the dst of each READ that has ended.
type afterReads struct {
	transport.Transport
	after func(dst transport.Buf)
}

func (a afterReads) Dial(ctx context.Context, addr transport.Addr) (transport.Conn, error) {
	c, err := a.Transport.Dial(ctx, addr)
	conn, _ := c.(*tcp.Conn)
	return connAfterReads{conn, a.after}, err
}

type connAfterReads struct {
	*tcp.Conn
	after func(dst transport.Buf)
}

func (c connAfterReads) CallInto(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, into []byte) (transport.Reply, error) {
	if op == wire.OpRead {
		defer c.after(dst)
	}
	return c.Conn.CallInto(ctx, op, hdr, src, dst, into)
}
