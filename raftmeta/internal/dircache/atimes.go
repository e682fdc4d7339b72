package dircache

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Access times in directories that are delegated for reading reach the service late, as with Linux's lazytime. All nodes of a job read the same
// files when it starts. Their reports come after the start, each at another time, and no recall waits for them.

const (
	// atimeDelay is the least time until the report; the most is twice as long.
	atimeDelay = 30 * time.Second
	// maxAtimes is the number of reads that are reported without a delay.
	maxAtimes = 1 << 16
)

// A lateRead is a read of a file of which the service has not heard.
type lateRead struct {
	inode rfs.InodeID
	at    int64
}

// sentReads are the last reads whose reports are late or in the backlog, by inode number. Answers of the service may lack them, and
// a Lookup cannot wait for that of its file, which it knows only from the answer. Cache.mu guards them.
type sentReads [maxBatch]lateRead

func (s *sentReads) of(ino rfs.InodeID) *lateRead { return &s[uint64(ino)%uint64(len(s))] }

// addRead gives attributes from the service the access time that they have once the service has heard of this session's read.
func (c *Cache) addRead(a *attr.Attr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.sentReads.of(a.Inode); r.inode == a.Inode && a.Ctime <= r.at {
		a.Atime = max(a.Atime, r.at)
	}
}

// SetPurgeAge notes the least age at which the service purges files; 0: it purges none. The read of a file that nears this age is not
// reported late, so that the recall before its removal brings it.
func (c *Cache) SetPurgeAge(age time.Duration) { c.purgeAge.Store(int64(age)) }

// readHere notes a close that has nothing to report but a read. It returns false if the report cannot be late. mu is held.
func (c *Cache) readHere(f *metapb.CloseOne) bool {
	a, d := c.attr(rfs.InodeID(f.GetInode()))
	if a == nil || !d.shared || f.GetCommit() != nil || attr.OpenMode(f.GetMode())&^attr.Unwritten != attr.Accessed || len(c.reads) >= 2*maxAtimes {
		return false
	}
	now := time.Now().UnixNano()
	if age := c.purgeAge.Load(); age > 0 && now-max(a.Atime, a.Ctime) > age/2-int64(4*atimeDelay) {
		return false
	}
	a.Atime, *c.sentReads.of(a.Inode) = max(a.Atime, now), lateRead{a.Inode, now}
	switch c.reads = append(c.reads, lateRead{a.Inode, now}); len(c.reads) {
	case 1:
		c.readsDue = time.AfterFunc(atimeDelay+random.Duration(atimeDelay), func() { _ = c.TellReads(c.service.Context()) })
	case maxAtimes:
		c.readsDue.Reset(0)
	}
	return true
}

// TellReads reports the late reads, one batch at a time, so that other changes get between them.
func (c *Cache) TellReads(ctx context.Context) error {
	for more := true; more; {
		c.mu.Lock()
		some := c.reads[:min(len(c.reads), maxBatch)]
		for _, r := range some {
			c.backlog.add(deferred{cmd: closeCommand(&metapb.CloseOne{Inode: uint64(r.inode), Mode: uint32(attr.Accessed)}, r.at)})
		}
		c.reads = c.reads[len(some):]
		if more = len(c.reads) > 0; !more && c.readsDue != nil {
			c.reads = nil
			c.readsDue.Stop()
		}
		c.mu.Unlock()
		if err := c.backlog.Flush(ctx); err != nil {
			return err
		}
	}
	return nil
}
