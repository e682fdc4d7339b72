package server

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/vfs"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// readRanges sends ranges of shard 0 in one READ, and returns the status and the place of each. It checks the checksums.
func (c *cluster) readRanges(reads []wire.Read) (statuses []wire.Status, places [][]byte) {
	c.t.Helper()
	hdr, n := wire.AppendRead(nil, &wire.Read{Common: wire.Common{Target: reads[0].Target, Flags: wire.FlagRanges, Session: c.session}}), 0
	for i := range reads {
		hdr, n = wire.AppendReadRange(hdr, &reads[i]), n+int(reads[i].N)
	}
	dst := c.buf(make([]byte, n))
	defer dst.Release()
	c.buf(bytes.Repeat([]byte{0xff}, n)).Release() // the target gets this memory next
	rep := c.call(reads[0].Target, wire.OpRead, hdr, nil, dst)
	if rep.Status != wire.StatusOK || rep.Pushed != n {
		c.t.Fatalf("%v, %d of %d bytes", rep.Status, rep.Pushed, n)
	}
	answers, payload := rep.Header, slices.Clone(dst.Bytes())
	for _, r := range reads {
		a, rest, err := wire.DecodeRangeAnswer(answers, r.N)
		if err == nil && a.Status == wire.StatusOK {
			_, _, crcs, _ := wire.DecodeReadReply(a.Header)
			err = peer.CheckBlocks(r.Key, 0, r.Off, payload[:a.Pushed], crcs.Append(nil))
		}
		if err != nil {
			c.t.Fatal(err)
		}
		statuses, places = append(statuses, a.Status), append(places, payload[:r.N])
		answers, payload = rest, payload[r.N:]
	}
	return statuses, places
}

func TestEachRangeGetsTheAnswerOfARead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "replica:2", 2)
		data := random(rand.New(rand.NewPCG(1, 2)), 10_000)
		whole, doubtful := stripe.Stripe{Inode: 5}, stripe.Stripe{Inode: 6}
		c.full(whole, [][]byte{data}).send().commit(0, 1)
		c.full(doubtful, [][]byte{data}).send()
		read := func(x stripe.Stripe, block uint32) wire.Read {
			return wire.Read{Common: c.common(x, 0), Off: block * rfs.BlockSize, N: 2 * rfs.BlockSize}
		}
		reads := []wire.Read{read(whole, 0), read(whole, 2), read(stripe.Stripe{Inode: 7}, 0), read(doubtful, 0), read(whole, 0), read(whole, 0), read(whole, 1)}
		reads[4].Epoch--
		reads[5].Slot = 99
		want := []wire.Status{wire.StatusOK, wire.StatusOK, wire.StatusOK, wire.StatusUnresolved, wire.StatusStaleEpoch, wire.StatusUnavailable, wire.StatusOK}
		got, places := c.readRanges(reads)
		if !slices.Equal(got, want) {
			t.Errorf("%v, want %v", got, want)
		}
		for i, has := range [][]byte{data[:8192], data[8192:], nil, nil, nil, nil, data[4096:]} {
			if !bytes.Equal(places[i], append(slices.Clone(has), make([]byte, 8192-len(has))...)) {
				t.Errorf("range %d is not its %d bytes and zeros", i, len(has))
			}
		}
		if got, _ := c.readRanges(slices.Repeat([]wire.Read{{Common: reads[0].Common, N: wire.MaxRangeBytes / wire.MaxRanges}}, wire.MaxRanges)); got[wire.MaxRanges-1] != wire.StatusOK {
			t.Errorf("the most ranges: %v", got)
		}

		dst := c.buf(make([]byte, rfs.BlockSize))
		defer dst.Release()
		hdr := wire.AppendRead(nil, &wire.Read{Common: wire.Common{Target: reads[0].Target, Flags: wire.FlagRanges, Session: c.session}})
		if rep := c.call(reads[0].Target, wire.OpRead, wire.AppendReadRange(hdr, &reads[0]), nil, dst); rep.Status != wire.StatusBadRequest {
			t.Errorf("more bytes than the client has lent: %v", rep.Status)
		}

		defer c.member(0).disk.Inject(vfs.Rule{Op: vfs.OpRead, Path: "*.data", Err: syscall.EIO})()
		if got, _ := c.readRanges(slices.Repeat(reads[:1], 5)); slices.ContainsFunc(got, func(st wire.Status) bool { return st != wire.StatusIO }) || c.member(0).s.Err() == nil {
			t.Errorf("five disk errors: %v, and the target's failure is %v", got, c.member(0).s.Err())
		}
	})
}

// A target drops the shards of a slot that has left it, and a missing shard reads as zeros.
func TestARangeIsRefusedIfItsSlotChangesDuringTheBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "replica:3", 3)
		c.full(one, [][]byte{make([]byte, unit)}).send().commit()
		answer := c.member(0).disk.Hang()
		go func() {
			synctest.Wait()
			c.down(c.member(2))
			answer()
		}()
		if got, _ := c.readRanges([]wire.Read{{Common: c.common(one, 0), N: rfs.BlockSize}}); got[0] != wire.StatusStaleEpoch {
			t.Errorf("the range got %v", got[0])
		}
	})
}

// A slowDisk takes a millisecond for each read of a shard. It notes how many wait at a time.
type slowDisk struct {
	vfs.FS
	memory      bool
	now, atOnce atomic.Int32
}

func (d *slowDisk) Usage(dir string) (vfs.Usage, error) {
	u, err := d.FS.Usage(dir)
	u.InMemory = d.memory
	return u, err
}

func (d *slowDisk) Open(name string, m vfs.Mode) (vfs.File, error) {
	f, err := d.FS.Open(name, m)
	if err != nil || !strings.HasSuffix(name, ".data") {
		return f, err
	}
	return slowFile{f, d}, nil
}

type slowFile struct {
	vfs.File
	d *slowDisk
}

func (f slowFile) ReadAt(p []byte, off int64) (int, error) {
	f.d.now.Add(1)
	time.Sleep(time.Millisecond)
	f.d.atOnce.CompareAndSwap(0, f.d.now.Load())
	f.d.now.Add(-1)
	return f.File.ReadAt(p, off)
}

func TestRangesWaitForADiskSideBySide(t *testing.T) {
	for memory, want := range map[bool]int32{false: wire.MaxRanges, true: 1} {
		synctest.Test(t, func(t *testing.T) {
			disk := &slowDisk{memory: memory}
			c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "replica:2", 2)
			x := stripe.Stripe{Inode: 5}
			c.full(x, [][]byte{make([]byte, unit)}).send().commit(0, 1)
			d := c.member(0)
			c.stop(d)
			disk.FS, d.over = d.disk, disk
			c.start(d)
			c.spread()
			c.synced()
			disk.atOnce.Store(0)
			c.readRanges(slices.Repeat([]wire.Read{{Common: c.common(x, 0), N: rfs.BlockSize}}, wire.MaxRanges))
			if got := disk.atOnce.Load(); got != want {
				t.Errorf("in memory %v: %d reads at a time, want %d", memory, got, want)
			}
		})
	}
}
