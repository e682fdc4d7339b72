package mount

import (
	"sync"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// A call must not wait for `rfs job limit` while its thread holds something that other users need. The kernel locks a
// directory for a request on its names, and the whole mount against other renames between directories. So such a request
// goes ahead and leaves a debt (fair.Debtor). The thread waits for that debt when it next walks a path:
//
//	LOOKUP a, GETATTR a, LOOKUP b, GETATTR b    [ LOOKUP a/f, LOOKUP b/f, GETATTR a, GETATTR b, RENAME ]
//	          waits                waits          the kernel holds its locks
//
// No request says which locks are held. But the kernel checks the permissions of each directory on a path before it
// locks any, and must ask for them, because it may cache no reply to a thread in debt. That GETATTR is the first request
// of its system call, or follows the LOOKUP that has found the directory. A wrong guess costs only time.
//
// A READ for the page cache has its pages locked. It does not wait while another user has the file open. A WRITE has
// the file locked, and does not wait while another user has it open for writing.

// debtors follows the threads whose requests are limited. The zero value is ready.
type debtors struct {
	mu      sync.Mutex
	threads map[uint32]debtor
}

// A debtor says how far a thread has come in its system call.
type debtor struct {
	found    uint64 // the directory that its last request has looked up, or 0
	inCall   bool   // the kernel may have kept a lock since its last request
	requests int    // since it has last waited
}

const (
	// A system call sends fewer than longestCall requests under its locks. A thread that has not waited for that many
	// makes calls that change nothing, and waits in any GETATTR. After maxAhead it waits anywhere.
	longestCall, maxAhead = 16, 24
	// A listing walks no path. It stays listingAhead requests ahead, and so waits under the lock for one payment at a time.
	listingAhead = 128
	// maxDebtors bounds the entries, since nothing tells of a thread's end.
	maxDebtors = 1 << 14
)

// underLock reports whether the kernel may hold a directory's lock during an operation, and whether it may keep that for
// the thread's next request.
func underLock(op string) (holds, keeps bool) {
	switch op {
	case "lookup", "getattr", "getxattr":
		return true, true
	case "create", "mkdir", "mknod", "symlink", "link", "unlink", "rmdir", "rename", "readdir", "readdirplus",
		"setattr", "setxattr", "removexattr":
		return true, false
	}
	return false, false
}

// MayOwe implements fair.Debtor.
func (c *call) MayOwe() bool {
	holds, _ := underLock(c.op)
	return holds || c.sharers != nil && c.sharers.several.Load()
}

// payDebt begins a call, and waits if the caller is in debt and holds no lock.
func (fs *fileSystem) payDebt(c *call) {
	if fs.limited.meta == nil {
		return
	}
	await, limited := fs.limited.meta.Debt(c)
	if c.owes = await != nil; limited && fs.debtors.isDue(c) && c.owes {
		await(0)
	} else if c.owes && isListing(c.op) {
		await(listingAhead)
	}
}

func isListing(op string) bool { return op == "readdir" || op == "readdirplus" }

// isDue notes a request of a limited thread, and reports whether it should wait for a debt.
func (ds *debtors) isDue(c *call) bool {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if ds.threads == nil || len(ds.threads) >= maxDebtors {
		ds.threads = map[uint32]debtor{}
	}
	d := ds.threads[c.pid]
	holds, keeps := underLock(c.op)
	due := c.op == "getattr" && (!d.inCall || d.found == c.node || d.requests >= longestCall) || holds && d.requests >= maxAhead
	if due || !c.owes {
		d.requests = 0
	} else if holds && !isListing(c.op) {
		d.requests++
	}
	ds.threads[c.pid] = debtor{inCall: keeps, requests: d.requests}
	return due
}

// foundInDebt completes the reply to a LOOKUP by a thread in debt, so that a directory's GETATTR follows and can wait.
func (fs *fileSystem) foundInDebt(c *call, out *fuse.EntryOut) {
	if out.SetEntryTimeout(0); !out.IsDir() {
		return
	}
	out.SetAttrTimeout(0)
	fs.recent.dropAttr(c.pid)
	ds := &fs.debtors
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.threads[c.pid]
	d.found = out.NodeId
	ds.threads[c.pid] = d
}

// fileUsers knows whether several users have a file open. keptPages.mu guards its changes.
type fileUsers struct {
	several atomic.Bool
	first   uint32         // a user who needs no map
	handles int            // of first
	others  map[uint32]int // handles by user
}

// countUser counts a handle that is opened (1) or closed (-1).
func (f *keptFile) countUser(h *file, n int) {
	if f.users.add(h.opener, n); h.access != unix.O_RDONLY {
		f.writers.add(h.opener, n)
	}
}

func (u *fileUsers) add(uid uint32, n int) {
	if u.handles == 0 && len(u.others) == 0 {
		u.first = uid
	}
	if uid == u.first {
		u.handles += n
	} else if u.others == nil {
		u.others = map[uint32]int{uid: n}
	} else if u.others[uid] += n; u.others[uid] == 0 {
		delete(u.others, uid)
	}
	u.several.Store(min(u.handles, 1)+len(u.others) > 1)
}
