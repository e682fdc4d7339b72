package session

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/random"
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
// a Lookup cannot wait for that of its file, which it knows only from the answer. localNames.mu guards them.
type sentReads [maxBatch]lateRead

func (s *sentReads) of(ino rfs.InodeID) *lateRead { return &s[uint64(ino)%uint64(len(s))] }

// addRead gives attributes from the service the access time that they have once the service has heard of this session's read.
func (n *localNames) addRead(a *attr.Attr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if r := n.sentReads.of(a.Inode); r.inode == a.Inode && a.Ctime <= r.at {
		a.Atime = max(a.Atime, r.at)
	}
}

// readHere notes a close that has nothing to report but a read. It returns false if the report cannot be late. mu is held.
func (c *Client) readHere(f *metapb.CloseOne) bool {
	n := &c.names
	a, d := n.attr(rfs.InodeID(f.GetInode()))
	if a == nil || !d.shared || f.GetCommit() != nil || attr.OpenMode(f.GetMode())&^attr.Unwritten != attr.Accessed || len(n.reads) >= 2*maxAtimes {
		return false
	}
	now := time.Now().UnixNano()
	a.Atime, *n.sentReads.of(a.Inode) = max(a.Atime, now), lateRead{a.Inode, now}
	switch n.reads = append(n.reads, lateRead{a.Inode, now}); len(n.reads) {
	case 1:
		n.readsDue = time.AfterFunc(atimeDelay+random.Duration(atimeDelay), func() { _ = c.tellReads(c.ctx) })
	case maxAtimes:
		n.readsDue.Reset(0)
	}
	return true
}

// tellReads reports the late reads, one batch at a time, so that other changes get between them.
func (c *Client) tellReads(ctx context.Context) error {
	n := &c.names
	for more := true; more; {
		n.mu.Lock()
		some := n.reads[:min(len(n.reads), maxBatch)]
		for _, r := range some {
			op := &metapb.Close{Files: []*metapb.CloseOne{{Inode: uint64(r.inode), Mode: uint32(attr.Accessed)}}}
			c.backlog.add(deferred{cmd: &metapb.Command{Time: r.at, Op: &metapb.Command_Close{Close: op}}})
		}
		n.reads = n.reads[len(some):]
		if more = len(n.reads) > 0; !more && n.readsDue != nil {
			n.reads = nil
			n.readsDue.Stop()
		}
		n.mu.Unlock()
		if err := c.backlog.flush(ctx); err != nil {
			return err
		}
	}
	return nil
}
