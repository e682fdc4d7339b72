package mount

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/host"
)

// writesCopies reports whether the kernel writes a mapped page from a copy, and not from the cached page itself.
var writesCopies = sync.OnceValue(func() bool { return !host.KernelFrom(6, 16) })

// copies tracks the WRITEs of mapped pages before Linux 6.16. These kernels copy a dirty page for write-back, and mark
// it clean at once. Dropping the page therefore does not wait for its WRITE, which may arrive long after the page is
// gone:
//
//	the late WRITE could                       so
//	overwrite another client's bytes           a recall and an unlock wait for it (settle)
//	find the bytes of its READ forgotten       these stay until it has come (pages.takeBack)
//	find no page to watch for a direct read    the mount takes spare references beforehand (package pinned)
type copies struct {
	// drain returns once begin has seen every request that the kernel had queued. It reports whether the kernel may
	// hold copies of the file's pages.
	drain func(rfs.InodeID) bool
	// fill wraps the reply to a READ for a writable mapping. It must call answer, which sends the reply.
	fill  func(in fuse.ReadIn, answer func())
	crowd int // with this many WRITEs in flight, more may be queued in the kernel

	mu     sync.Mutex
	writes map[uint64]copiedWrite // unanswered WRITEs by request number; guarded by mu
	ended  [61]time.Time          // end of the last WRITE, hashed by inode; guarded by mu
}

type copiedWrite struct {
	pageSpan
	answered chan struct{}
}

// While an fsync or a close waits for earlier WRITEs, the kernel holds the file's new ones back until that thread runs
// again. The mount cannot see them, so it waits for a period without WRITEs. A recall waits for recallLull. The saved
// bytes of a READ are kept for the longer forgetLull, since that delays nobody.
const recallLull, forgetLull = 50 * time.Millisecond, 500 * time.Millisecond

// settleRounds bounds the wait for a program that keeps writing. A copy waits for at most three other WRITEs in a row.
const settleRounds = 4

// asIO copies the start of a request into a ReadIn. The fields after the header are meaningful only for a READ, and
// for a WRITE, which has the same layout.
func asIO(request []byte) (in fuse.ReadIn) {
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&in)), unsafe.Sizeof(in)), request)
	return in
}

func isMappedWrite(in *fuse.ReadIn) bool {
	return in.Opcode == opWrite && in.ReadFlags&fuse.WRITE_CACHE != 0
}

// begin notes a request that a worker has just read.
func (c *copies) begin(in fuse.ReadIn) {
	if isMappedWrite(&in) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.writes[in.Unique] = copiedWrite{pageSpan{node(in.NodeId), int64(in.Offset), int64(in.Size)}, make(chan struct{})}
	}
}

// send sends the answer to a request.
func (c *copies) send(d *device, in fuse.ReadIn, out []byte) {
	if in.Opcode == opRead && in.ReadFlags&fuse.READ_LOCKOWNER == 0 && in.Flags&unix.O_ACCMODE == unix.O_RDWR && len(out) > outHeader {
		c.fill(in, func() { d.send(out) })
		return
	}
	d.send(out)
	c.end(in)
}

// end records that a request has been answered.
func (c *copies) end(in fuse.ReadIn) {
	if isMappedWrite(&in) {
		c.mu.Lock()
		defer c.mu.Unlock()
		close(c.writes[in.Unique].answered)
		delete(c.writes, in.Unique)
		*c.lastEnd(node(in.NodeId)) = time.Now()
	}
}

func (c *copies) lastEnd(ino rfs.InodeID) *time.Time {
	return &c.ended[uint64(ino)%uint64(len(c.ended))]
}

// settle waits until all WRITEs of a file's copied pages are answered, and no new one has arrived for the duration
// lull. It checks repeatedly, because each reply may make the kernel send more. It does nothing if c is nil.
func (c *copies) settle(ino rfs.InodeID, lull time.Duration) {
	if c == nil {
		return
	}
	for round, began := 0, time.Now(); round < settleRounds; {
		drained := time.Now()
		if !c.drain(ino) {
			return
		}
		answers, last, crowded := c.underWay(ino)
		if answers == nil && !last.Add(lull).After(drained) {
			return
		}
		for _, answered := range answers {
			<-answered
		}
		if !crowded || time.Since(began) > recallStall {
			_, last, _ = c.underWay(ino)
			pause.For(context.Background(), time.Until(last.Add(lull)))
			round++
		}
	}
}

// await waits for the WRITEs of s that the kernel has sent so far. It does nothing if c is nil.
func (c *copies) await(s pageSpan) {
	if c == nil || !c.drain(s.ino) {
		return
	}
	c.mu.Lock()
	writes := slices.Collect(maps.Values(c.writes))
	c.mu.Unlock()
	for _, w := range writes {
		if w.meets(s) {
			<-w.answered
		}
	}
}

// underWay returns a channel for each WRITE in flight that may be holding up the file's copies, and the time at which
// the file's last WRITE ended.
func (c *copies) underWay(ino rfs.InodeID) (answers []chan struct{}, last time.Time, crowded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	crowded = len(c.writes) >= c.crowd
	for _, w := range c.writes {
		if crowded || w.ino == ino {
			answers = append(answers, w.answered)
		}
	}
	return answers, *c.lastEnd(ino), crowded
}
