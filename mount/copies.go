package mount

import (
	"context"
	"sync"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
)

// writesCopies reports whether the kernel writes a mapped page from a copy, and not from the cached page itself.
var writesCopies = sync.OnceValue(func() bool { return !kernelFrom(6, 16) })

// copies follows the WRITEs of a kernel that writes mapped pages from copies. Such a page is clean as soon as it is
// copied, for an msync, a close or the kernel's own write-back. So a drop does not wait for its WRITE, which may come
// when the page is long gone:
//
//	the late WRITE could                       so
//	overwrite another client's bytes           a recall and an unlock wait for it (settle)
//	find the bytes of its READ forgotten       these stay until it has come (pages.give)
//	find no page to watch for a direct read    the mount takes spare references beforehand (package pinned)
type copies struct {
	// drain returns when begin has seen all requests that the kernel had queued. It reports whether there may be
	// copies of the file.
	drain func(rfs.InodeID) bool
	// fill calls answer, which gives the kernel pages for a mapping that can store.
	fill  func(in fuse.ReadIn, answer func())
	crowd int // with so many WRITEs under way, others may wait in the kernel

	mu     sync.Mutex
	writes map[uint64]copiedWrite // those without an answer, by the number of the request; guarded by mu
	ended  [61]time.Time          // of the last WRITE, by the inode number modulo the length; guarded by mu
}

type copiedWrite struct {
	ino      rfs.InodeID
	answered chan struct{}
}

// The kernel holds a file's copies back while an fsync or a close waits for earlier ones, and sends them when that thread
// runs again. Nothing tells the mount of them. A recall allows recallLull for that, and the bytes of a READ stay for
// forgetLull, which delays nobody.
const recallLull, forgetLull = 50 * time.Millisecond, 500 * time.Millisecond

// settleRounds bounds the wait for a program that keeps writing. A copy waits for at most three other WRITEs in a row.
const settleRounds = 4

// The opcodes are those of linux/fuse.h.
const opRead, opWrite = 15, 16

// asIO returns a copy of a request's beginning. Only a READ and a WRITE, which has the same layout, fill all of it.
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
		c.writes[in.Unique] = copiedWrite{node(in.NodeId), make(chan struct{})}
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

// end notes that the kernel has the answer to a request.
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

// settle returns when the WRITEs of the copies that the kernel has made of a file are answered, and no other has
// followed for lull. Each answer may make the kernel send more, so it looks again. A nil *copies has none.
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

// underWay returns the WRITEs for which a file's copies may wait, and when the file's last one ended.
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
