package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/internal/base/zerocopy"
	"rfs/node"
	"rfs/transport"
	"rfs/transport/wire"
)

// A placer is a transport whose connections say that RDMA carries them. A test can come between each READ and its
// target.
type placer struct {
	transport.Transport
	around atomic.Pointer[aroundRead]
}

type aroundRead func(ctx context.Context, r wire.Read, dst []byte, send func())

func (p *placer) carriedBy(t transport.Transport) { p.Transport = t }

func (p *placer) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	c, err := p.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return &placed{c, p}, nil
}

type placed struct {
	transport.Conn
	of *placer
}

func (*placed) Expose(*zerocopy.Region) (bool, error) { return true, nil }

func (c *placed) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (rep transport.Reply, err error) {
	send := func() { rep, err = c.Conn.Call(ctx, op, hdr, src, dst) }
	if around := c.of.around.Load(); around != nil && op == wire.OpRead {
		r, _ := wire.DecodeRead(hdr)
		(*around)(ctx, r, dst.Bytes(), send)
	} else {
		send()
	}
	return rep, err
}

// A program has a file of eight stripes, and a region to read it into.
type program struct {
	placer
	t      *testing.T
	d      *node.DevCluster
	fs     *client.FS
	f      *client.File
	want   []byte
	region zerocopy.Region
}

const placedStripe = 4 * unit

func newProgram(t *testing.T) *program {
	p := &program{t: t, d: newCluster(t), want: pattern(1, 8*placedStripe)}
	p.region.Bytes = make([]byte, len(p.want))
	p.fs = newClientWith(t, p.d, client.Config{Transport: &p.placer})
	p.f = createFile(t, p.fs, "/a")
	writeAt(t, p.f, p.want, 0)
	mustSync(t, p.f)
	time.Sleep(time.Second) // the COMMITs arrive
	return p
}

func (p *program) intercept(f aroundRead) { p.around.Store(&f) }

// read reads a range to the same place in the region, and returns how many bytes the client has copied meanwhile.
func (p *program) read(off, n int) (copied int) {
	before, buf := p.fs.Stats().BytesCopied, p.region.Bytes[off:off+n]
	clear(buf)
	if m, err := p.f.ReadZeroCopy(p.t.Context(), buf, int64(off), zerocopy.Dest{Region: &p.region}); m != n || err != nil || !bytes.Equal(buf, p.want[off:off+n]) {
		p.t.Errorf("read %d at %d: %d bytes, or wrong ones: %v", n, off, m, err)
	}
	return int(p.fs.Stats().BytesCopied - before)
}

func TestOnlyProgramsThatWaitGetReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProgram(t)
		if n := p.read(0, len(p.want)); n != 0 {
			t.Errorf("a long read has copied %d bytes", n)
		}
		p.f = openPath(t, p.fs, "/a", client.OpenRead)
		for off := 0; off < len(p.want); off += 2 * unit {
			p.read(off, 2*unit)
		}
		alone := p.fs.Stats()
		if alone.ReadAheadHits < 12 {
			t.Errorf("%d of 16 reads in sequence were read ahead", alone.ReadAheadHits)
		}
		p.f = openPath(t, p.fs, "/a", client.OpenRead)
		p.intercept(func(_ context.Context, _ wire.Read, _ []byte, send func()) { time.Sleep(time.Millisecond); send() })
		var reads sync.WaitGroup
		for off := 0; off < len(p.want); off += 2 * unit {
			reads.Go(func() { p.read(off, 2*unit) })
			time.Sleep(time.Millisecond / 4)
		}
		reads.Wait()
		if n := p.fs.Stats().BytesCopied - alone.BytesCopied; n != 0 {
			t.Errorf("reads of which several are under way have copied %d bytes", n)
		}
	})
}

// A program that writes to its buffer makes the client read again, and nothing else.
func TestAProgramScribblesOverItsBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProgram(t)
		p.intercept(func(_ context.Context, r wire.Read, dst []byte, send func()) {
			if send(); r.N == cell { // READs into the arena are longer
				dst[100]++
			}
		})
		for range 10 {
			if n := p.read(0, placedStripe); n != placedStripe {
				t.Fatalf("%d bytes came from the arena", n)
			}
		}
		if s := p.fs.Stats(); s.CRCFailures+s.Repairs+s.DegradedReads > 0 || p.region.Usable() {
			t.Errorf("the region is still used: %v; %+v", p.region.Usable(), s)
		}
	})
}

func TestReadsInPlaceWithBadTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProgram(t)
		var late atomic.Int32
		p.intercept(func(ctx context.Context, r wire.Read, dst []byte, send func()) {
			if r.Key.Shard == 1 && r.N > cell { // the target is slow
				<-ctx.Done()
			} else if r.Key.Shard == 1 { // and writes to the region until it has acknowledged the cancel
				late.Add(1)
				<-ctx.Done()
				time.Sleep(time.Second / 2)
				dst[0]++
				late.Add(-1)
			}
			send()
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := p.f.ReadZeroCopy(ctx, p.region.Bytes[:placedStripe], 0, zerocopy.Dest{Region: &p.region}); !errors.Is(err, context.DeadlineExceeded) || late.Load() > 0 {
			t.Errorf("a cancelled read returns before %d READs: %v", late.Load(), err)
		}
		if p.read(placedStripe, placedStripe); late.Load() > 0 || p.fs.Stats().DegradedReads == 0 {
			t.Errorf("%d READs are still under way; %+v", late.Load(), p.fs.Stats())
		}
		p.around.Store(nil)
		if err := p.d.StopTarget(0); err != nil {
			t.Fatal(err)
		}
		p.read(0, len(p.want))
	})
}

// A buffer keeps no byte that a truncation has removed during the read.
func TestATruncationOvertakesAReadInPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProgram(t)
		var once sync.Once
		cut := make(chan struct{})
		p.intercept(func(_ context.Context, r wire.Read, _ []byte, send func()) {
			if r.Key.Shard == 3 && r.Flags == 0 {
				once.Do(func() { go func() { time.Sleep(time.Millisecond); _ = p.f.Truncate(t.Context(), 100); close(cut) }() })
				<-cut
			}
			send()
		})
		buf := p.region.Bytes[:placedStripe]
		n, err := p.f.ReadZeroCopy(t.Context(), buf, 0, zerocopy.Dest{Region: &p.region})
		if !errors.Is(err, io.EOF) || !bytes.Equal(buf, extend(p.want[:100:100], len(buf))) || n != 100 {
			t.Errorf("%d bytes, or others behind them: %v", n, err)
		}
	})
}

func TestDirtyBytesLieOverReadsWithoutCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProgram(t)
		var loan zerocopy.Loan
		borrow := func(off, n int) (lent bool) {
			t.Helper()
			buf := make([]byte, n)
			m, err := p.f.ReadZeroCopy(t.Context(), buf, int64(off), zerocopy.Dest{Loan: &loan})
			lent = loan.MoveTo(buf) == n
			if m != n || err != nil || !bytes.Equal(buf, p.want[off:off+n]) {
				t.Fatalf("read %d at %d: %d bytes, or wrong ones: %v", n, off, m, err)
			}
			return lent
		}
		if !borrow(5, 3*cell) || !borrow(0, placedStripe) || !borrow(placedStripe+5, unit) || borrow(placedStripe-5, unit) {
			t.Error("reads within a stripe, and only these, are lent")
		}
		copy(p.want[cell-2:], "dirty")
		writeAt(t, p.f, []byte("dirty"), cell-2)
		p.f = openPath(t, p.fs, "/a", client.OpenRead) // it has read nothing ahead
		if p.read(0, placedStripe) != 0 || borrow(0, unit) {
			t.Error("dirty bytes need a copy of a loan, and none in a region")
		}
	})
}
