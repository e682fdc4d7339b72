package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/internal/simnet"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// In these tests other clients write to a file while a truncation of it is unfinished. The bytes of writes that
// returned stay, whichever client finishes the truncation, and whenever.

// giveUp has the client truncate f to size, and gives that up when the metadata service has recorded it.
func giveUp(t *testing.T, m *slowOpens, f *client.File, size int64) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	m.truncated = cancel
	if err := f.Truncate(ctx, size); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	m.truncated = nil
}

func TestWritesPastATruncationThatWasGivenUp(t *testing.T) {
	const stripe = 4 * unit
	for name, write := range map[string]func(t *testing.T, f *client.File, want []byte) []byte{
		"write": func(t *testing.T, f *client.File, want []byte) []byte {
			writeAt(t, f, pattern(2, 3000), 5000)
			return append(append(want, make([]byte, 4000)...), pattern(2, 3000)...)
		},
		"next stripe": func(t *testing.T, f *client.File, want []byte) []byte {
			writeAt(t, f, pattern(2, 3000), stripe+5000)
			return append(append(want, make([]byte, stripe+4000)...), pattern(2, 3000)...)
		},
		"append": func(t *testing.T, f *client.File, want []byte) []byte {
			appended(t, f, 1000)
			p := make([]byte, 64)
			for i := range p {
				p[i] = 'r'
			}
			return append(want, p...)
		},
		"mapping": func(t *testing.T, f *client.File, want []byte) []byte {
			if _, err := f.WriteMapped(t.Context(), pattern(2, 3000), 5000); err != nil {
				t.Fatal(err)
			}
			return append(append(want, make([]byte, 4000)...), pattern(2, 3000)...)
		},
		"changed bytes": func(t *testing.T, f *client.File, want []byte) []byte {
			if err := f.WriteChanged(t.Context(), pattern(2, 3000), make([]byte, 3000), 5000); err != nil {
				t.Fatal(err)
			}
			return append(append(want, make([]byte, 4000)...), pattern(2, 3000)...)
		},
		"allocate": func(t *testing.T, f *client.File, want []byte) []byte {
			if err := f.Allocate(t.Context(), client.AllocateExtend, 0, 9000); err != nil {
				t.Fatal(err)
			}
			return append(want, make([]byte, 8000)...)
		},
		"zero range": func(t *testing.T, f *client.File, want []byte) []byte {
			if err := f.Allocate(t.Context(), client.AllocateZero, 5000, 4000); err != nil {
				t.Fatal(err)
			}
			return append(want, make([]byte, 8000)...)
		},
		"truncate": func(t *testing.T, f *client.File, want []byte) []byte {
			if err := f.Truncate(t.Context(), 9000); err != nil {
				t.Fatal(err)
			}
			writeAt(t, f, pattern(2, 1000), 2000)
			return append(append(append(want, make([]byte, 1000)...), pattern(2, 1000)...), make([]byte, 6000)...)
		},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			d := newCluster(t)
			m := &slowOpens{}
			f := createFile(t, newClientWith(t, d, client.Config{Meta: m}), "/given up, then "+name)
			writeAt(t, f, pattern(1, 2*stripe), 0)
			g := openFile(t, newClient(t, d), f.Inode()) // from now on both write through
			giveUp(t, m, f, 5000)
			giveUp(t, m, f, 1000)
			want := write(t, g, pattern(1, 1000))
			compare(t, g, want, len(want))
			// Whoever opens the file and writes to it finishes what is left of the truncation.
			h := openFile(t, newClient(t, d), f.Inode())
			writeAt(t, h, want[:10], 0)
			for _, f := range []*client.File{f, g, h} {
				compare(t, f, want, len(want))
			}
		})
	}
}

// A write is given up, too, when the file has got longer and the truncation is still unfinished: what was cut off
// stays away.
func TestReadPastATruncationThatWasGivenUp(t *testing.T) {
	synctest.Test(t, testReadPastATruncationThatWasGivenUp)
}

func testReadPastATruncationThatWasGivenUp(t *testing.T) {
	d := newCluster(t)
	m, n := &slowOpens{}, &slowOpens{}
	f := createFile(t, newClientWith(t, d, client.Config{Meta: m}), "/given up twice")
	writeAt(t, f, pattern(1, 10_000), 0)
	g := openFile(t, newClientWith(t, d, client.Config{Meta: n}), f.Inode())
	giveUp(t, m, f, 1000)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	n.committed = cancel
	if _, err := g.WriteAt(ctx, pattern(2, 3000), 5000); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	n.committed = nil
	r, err := newClient(t, d).OpenPath(t.Context(), "/given up twice", client.OpenRead)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close(context.Background())
	p := make([]byte, 8000)
	if n, err := r.ReadAt(t.Context(), p, 0); n != len(p) || err != nil && err != io.EOF {
		t.Fatalf("%d bytes, %v", n, err)
	}
	if !bytes.Equal(p[:5000], append(pattern(1, 1000), make([]byte, 4000)...)) {
		t.Error("bytes that were cut off are there again")
	}
}

// lateAnswers holds the answers to PREPAREs back.
type lateAnswers struct {
	hold  chan struct{}
	taken chan struct{} // gets one for each
}

func (l *lateAnswers) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	rep, err := send(ctx, op, hdr, src, dst)
	if op == wire.OpPrepare {
		select {
		case <-l.hold:
		default:
			l.taken <- struct{}{}
			<-l.hold
		}
	}
	return rep, err
}

// writeUnderWay returns a file of 10 000 bytes, of which another client is writing 3000 from 5000 on. The targets have
// them, and that client does not hear of it before the call of end, which returns the error of its write.
func writeUnderWay(t *testing.T, path string) (f *client.File, end func() error) {
	d := newCluster(t)
	f = createFile(t, newClient(t, d), path)
	writeAt(t, f, pattern(1, 10_000), 0)
	l := &lateAnswers{hold: make(chan struct{}), taken: make(chan struct{}, 100)}
	g := openFile(t, newClientWith(t, d, client.Config{Transport: &tap{call: l.call}, NoCache: true}), f.Inode())
	written := make(chan error)
	go func() {
		_, err := g.WriteAt(t.Context(), pattern(2, 3000), 5000)
		written <- err
	}()
	for range 1 + 2 { // a data shard and the parity
		awaitBefore(t, l.taken, written)
	}
	return f, func() error {
		close(l.hold)
		return <-written
	}
}

// The targets have a write when a truncation cuts it off, and its client hears of neither before that is finished.
func TestAWriteUnderWayIsCutOff(t *testing.T) { synctest.Test(t, testAWriteUnderWayIsCutOff) }

func testAWriteUnderWayIsCutOff(t *testing.T) {
	f, end := writeUnderWay(t, "/under way")
	if err := errors.Join(f.Truncate(t.Context(), 1000), end()); err != nil {
		t.Fatal(err)
	}
	want := append(append(pattern(1, 1000), make([]byte, 4000)...), pattern(2, 3000)...)
	compare(t, f, want, len(want))
}

// A truncation cuts off the end of a write under way, and its client then writes over the begin. The first client
// writes only the end again.
func TestAWriteUnderWayIsCutOffAndOverwritten(t *testing.T) {
	synctest.Test(t, testAWriteUnderWayIsCutOffAndOverwritten)
}

func testAWriteUnderWayIsCutOffAndOverwritten(t *testing.T) {
	f, end := writeUnderWay(t, "/overwritten")
	err := f.Truncate(t.Context(), 6000)
	writeAt(t, f, pattern(3, 100), 5000)
	if err := errors.Join(err, end()); err != nil {
		t.Fatal(err)
	}
	want := slices.Concat(pattern(1, 5000), pattern(3, 100), pattern(2, 3000)[100:])
	compare(t, f, want, len(want))
}

// A client that is slow to carry out its truncation finds that another one has cut off more, and was finished: what
// was written since stays.
func TestATruncationThatAnotherTookOver(t *testing.T) {
	synctest.Test(t, testATruncationThatAnotherTookOver)
}

func testATruncationThatAnotherTookOver(t *testing.T) {
	d := newCluster(t)
	recorded, over := make(chan struct{}), make(chan error)
	l := &lateLegs{late: func(uint8) bool { return true }, taken: make(chan struct{}, 100), resolved: make(chan struct{})}
	f := createFile(t, newClientWith(t, d, client.Config{Meta: &slowOpens{truncated: func() { close(recorded) }}, Transport: &tap{call: l.call}}), "/taken over")
	writeAt(t, f, pattern(1, 10_000), 0)
	g := openFile(t, newClient(t, d), f.Inode())
	mustSync(t, f)
	l.on.Store(true)
	go func() { over <- f.Truncate(t.Context(), 1000) }()
	awaitBefore(t, recorded, over)
	if err := g.Truncate(t.Context(), 500); err != nil {
		t.Error(err)
	}
	writeAt(t, g, pattern(2, 5000), 500)
	l.release()
	if err := <-over; err != nil {
		t.Error(err)
	}
	want := append(pattern(1, 500), pattern(2, 5000)...)
	compare(t, g, want, len(want))
}

// trimFirst holds PREPAREs back until a target has answered a TRIM.
type trimFirst struct {
	on      atomic.Bool
	once    sync.Once
	trimmed chan struct{}
}

func (l *trimFirst) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	if op == wire.OpPrepare && l.on.Load() {
		select {
		case <-l.trimmed:
		case <-ctx.Done():
			return transport.Reply{}, ctx.Err()
		}
	}
	rep, err := send(ctx, op, hdr, src, dst)
	if op == wire.OpTrim {
		l.once.Do(func() { close(l.trimmed) })
	}
	return rep, err
}

// The zeros in the stripe with the new end cannot be written for a while. The later stripes are cut off nevertheless,
// before their slot's leader may fold what they had with what another client writes there.
func TestLaterStripesAreCutOffAtOnce(t *testing.T) { synctest.Test(t, testLaterStripesAreCutOffAtOnce) }

func testLaterStripesAreCutOffAtOnce(t *testing.T) {
	d := newCluster(t)
	l := &trimFirst{trimmed: make(chan struct{})}
	f := createFile(t, newClientWith(t, d, client.Config{Transport: &tap{call: l.call}}), "/later stripes")
	writeAt(t, f, pattern(1, 8*unit+1000), 0)
	mustSync(t, f)
	l.on.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second) // it never returns when the TRIM waits for the zeros
	defer cancel()
	if err := f.Truncate(ctx, 1000); err != nil {
		t.Fatal(err)
	}
	compare(t, f, pattern(1, 1000), 1000)
}

// While a truncation is slow, another client finishes it and fills the next stripe. The first has the lease again
// before its own truncation ends.
func TestALateTruncationKeepsTheBytesOfOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stripe = 4 * unit
		d, l := newCluster(t), make(chan struct{})
		slow := func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
			if op == wire.OpTrim {
				<-l
			}
			return send(ctx, op, hdr, src, dst)
		}
		a, want := newClientWith(t, d, client.Config{Transport: &tap{call: slow}}), pattern(1, 2*stripe)
		f, truncated := createFile(t, a, "/late"), make(chan error)
		writeAt(t, f, want, 0)
		go func() { truncated <- f.Truncate(t.Context(), stripe) }()
		time.Sleep(time.Second)
		g, err := newClient(t, d).Open(t.Context(), f.Inode(), client.OpenWrite)
		metatest.OK(t, err)
		writeAt(t, g, want[stripe:], stripe)
		metatest.OK(t, errors.Join(g.Sync(t.Context()), g.Close(t.Context())))
		time.Sleep(3 * time.Second)
		_, err = a.Getattr(t.Context(), f.Inode())
		metatest.OK(t, err)
		time.Sleep(time.Second)
		close(l)
		metatest.OK(t, <-truncated)
		writeAt(t, f, want[stripe:stripe+4096], stripe)
		metatest.OK(t, f.Sync(t.Context()))
		compare(t, openFile(t, newClient(t, d), f.Inode()), want, len(want))
	})
}

// Readers would take the hole for a lost append, if its client died before the report.
func TestAPunchOfTheEndIsReportedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var punching atomic.Pointer[client.File]
		d := newCluster(t)
		look := func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
			if f := punching.Load(); f != nil && op == wire.OpPrepare {
				if a, err := d.Admin().Meta.GetattrLazy(ctx, f.Inode()); err != nil || a.Filled.Last > 5000 {
					t.Errorf("the service still has %+v: %v", a.Filled, err)
				}
			}
			return send(ctx, op, hdr, src, dst)
		}
		f := createFile(t, newClientWith(t, d, client.Config{Transport: &tap{call: look}}), "/punched")
		writeAt(t, f, pattern(1, 4*unit), 0)
		metatest.OK(t, f.Sync(t.Context()))
		punching.Store(f)
		metatest.OK(t, f.Punch(t.Context(), 5000, 4*unit))
	})
}

func TestATruncationInTheLastPossibleStripe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const largest = 4 * unit << 32
		d, want := newCluster(t), pattern(1, 5*unit)
		f := createFile(t, newClient(t, d), "/largest")
		writeAt(t, f, want, 0)
		g := openFile(t, newClient(t, d), f.Inode())
		for _, size := range []int64{largest, largest - 1, int64(len(want))} {
			metatest.OK(t, f.Truncate(t.Context(), size))
		}
		compare(t, g, want, len(want))
	})
}
