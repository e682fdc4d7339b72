package vfs

import (
	"cmp"
	"context"
	"io"
	"os"
	"path"
	"slices"
	"sync"
	"syscall"

	"rfs/internal/base/pause"
)

// Op is a kind of operation, for Rules and OnOp.
type Op uint8

// Operations. All but OpRead change the disk, or make changes durable.
const (
	OpRead Op = iota
	OpWrite
	OpSync // of a file or a directory
	OpCreate
	OpRemove
	OpRename
	OpLink
	OpTruncate // and allocate
	OpPunch
)

func (o Op) String() string {
	return [...]string{"read", "write", "sync", "create", "remove", "rename", "link", "truncate", "punch"}[o]
}

// A Rule makes operations fail. Of those that match, the first Skip succeed, and the
// next Times (0: all) fail with Err. A failed write has written nothing, or, with
// Short, its first half. A failed Sync has made nothing durable, and no later Sync
// makes the same bytes durable, as on Linux (node.forgotten).
type Rule struct {
	Op    Op
	Path  string // a path.Match pattern for the file's base name; "" matches all files
	Skip  int
	Times int
	Err   syscall.Errno
	Short bool
}

type rule struct {
	Rule
	seen int
}

// Inject adds a rule, and returns a function that removes it.
func (d *Disk) Inject(r Rule) (remove func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	x := &rule{Rule: r}
	d.rules = append(d.rules, x)
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.rules = slices.DeleteFunc(d.rules, func(y *rule) bool { return x == y })
	}
}

// SetReadOnly sets whether all changes fail with EROFS.
func (d *Disk) SetReadOnly(ro bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.readOnly = ro
}

// SetCapacity changes the size of the disk; 0 means unlimited.
func (d *Disk) SetCapacity(n int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.capacity = n
}

// Crowd simulates other files that fill the disk, except for the given number of bytes. The returned function removes
// them.
func (d *Disk) Crowd(but int64) (leave func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := max(d.size()-d.used-d.others-but, 0)
	d.others += n
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.others -= n
	})
}

func (d *Disk) size() int64 { return cmp.Or(d.capacity, 1<<50) }

// Hang makes all operations wait until answer is called. None fails.
func (d *Disk) Hang() (answer func()) {
	c := make(chan struct{})
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hung = c
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		close(c)
		d.hung = nil
	})
}

// OnOp sets a function that is called before each operation that changes the disk, on
// the goroutine of the operation. No lock is held, so f may call CrashClone. nil removes it.
func (d *Disk) OnOp(f func(op Op, name string)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.onOp = f
}

// FlipBit changes one bit of a file, durably, as bit rot does.
func (d *Disk) FlipBit(name string, off int64, bit uint) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.file("flip", name)
	if err != nil {
		return err
	}
	if off >= n.size {
		return &os.PathError{Op: "flip", Path: name, Err: io.EOF}
	}
	for _, m := range []map[int64]sector{n.now, n.durable} {
		s := *orZero(m[off/SectorSize])
		s[off%SectorSize] ^= 1 << (bit % 8)
		m[off/SectorSize] = &s
	}
	return nil
}

// Spoil makes the sector at an offset of a file bad. Reads of its page fail with errno, and so do writes of a part of
// that page, until the page is written whole. With errno 0 the sector is good again.
func (d *Disk) Spoil(name string, off int64, errno syscall.Errno) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.file("spoil", name)
	if err != nil {
		return err
	}
	if n.bad == nil {
		n.bad = map[int64]syscall.Errno{}
	}
	n.bad[off/SectorSize] = errno
	return nil
}

// Written returns the offsets of the sectors of a file that were written and not freed, in order.
func (d *Disk) Written(name string) (offsets []int64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.file("list sectors", name)
	if err != nil {
		return nil, err
	}
	for i := range n.now {
		offsets = append(offsets, i*SectorSize)
	}
	slices.Sort(offsets)
	return offsets, nil
}

// unreadable returns the error of the first bad sector between two offsets, which it widens to whole pages.
func (n *node) unreadable(off, end int64) error {
	const mask = DirectAlign - 1
	for at := off &^ mask; len(n.bad) > 0 && at < (end+mask)&^mask; at += SectorSize {
		if errno := n.bad[at/SectorSize]; errno != 0 {
			return errno
		}
	}
	return nil
}

// begin begins an operation: it calls OnOp's function, waits while the disk hangs, and
// applies the rules. It is called without the lock, and returns with it.
func (d *Disk) begin(op Op, name string) (short bool, err error) {
	d.mu.Lock()
	if f := d.onOp; f != nil && op != OpRead {
		d.mu.Unlock()
		f(op, name)
		d.mu.Lock()
	}
	for d.hung != nil {
		_ = pause.Unlocked(context.Background(), &d.mu, d.hung)
	}
	if d.readOnly && op != OpRead && op != OpSync {
		return false, &os.PathError{Op: op.String(), Path: name, Err: syscall.EROFS}
	}
	for _, r := range d.rules {
		if ok, _ := path.Match(r.Path, path.Base(name)); r.Op != op || !ok && r.Path != "" {
			continue
		}
		if r.seen++; r.seen > r.Skip && (r.Times == 0 || r.seen <= r.Skip+r.Times) {
			return r.Short, &os.PathError{Op: op.String(), Path: name, Err: r.Err}
		}
	}
	return false, nil
}
