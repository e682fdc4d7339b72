package quarantine

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/vfs"
)

const (
	// maxFiles bounds the memory of a Folder, and the time that Open takes.
	maxFiles = 1 << 19
	// patience is how long a caller waits for one operation of the disk.
	patience = 20 * time.Second
)

var errHung = fmt.Errorf("the disk of the quarantine does not answer: %w", rfs.ErrUnavailable)

// A Folder is the quarantine of one target. Its methods may be called from any goroutine.
type Folder struct {
	fs          vfs.FS
	parent, dir string

	turn chan struct{} // held while the disk is used, and taken before mu; guards the next two fields
	hung chan error    // gets the result of an operation that has outlasted patience
	made bool          // the folder's name is durable

	mu      sync.Mutex // guards all below
	inodes  map[rfs.InodeID]map[uint32]*entry
	order   []*entry // by arrival; entries without files have left
	arrival uint64
	files   int    // in the entries
	doomed  []file // these are in no entry, and Shrink removes them
	bytes   int64  // of all files, also the doomed ones
}

// An entry has the files of one stripe.
type entry struct {
	arrival uint64
	files   []file
}

// Open returns the quarantine of the target in a directory. The Folder works even after an error, but then lacks the
// earlier files.
func Open(fsys vfs.FS, target string) (*Folder, error) {
	q := &Folder{
		fs: fsys, parent: target, dir: target + "/quarantine",
		turn: make(chan struct{}, 1), inodes: map[rfs.InodeID]map[uint32]*entry{},
	}
	names, err := fsys.List(q.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return q, nil
	}
	for _, name := range names {
		if f, ok := parseName(name); ok {
			q.add(f)
		} else if strings.HasSuffix(name, ".tmp") {
			err = cmp.Or(err, fsys.Remove(q.dir+"/"+name))
		}
	}
	return q, err
}

// Put stores a version durably. The caller has made room by Shrink.
func (q *Folder) Put(v *Version) error {
	defer q.takeTurn()()
	b := v.encode()
	f := file{of: StripeOf(&v.Common), Part: v.part(), size: uint32(len(b))}
	if slices.Contains(q.Parts(f.of), f.Part) {
		return nil
	}
	if !q.made {
		if err := q.atDisk(func() error { return cmp.Or(q.fs.Mkdir(q.dir), q.fs.SyncDir(q.parent)) }); err != nil {
			return err
		}
	}
	q.mu.Lock()
	f.arrival = q.arrival + 1
	if e := q.inodes[f.of.Inode][f.of.Stripe]; e != nil {
		f.arrival = e.arrival
	}
	q.add(f) // before the write, so that a deletion meanwhile finds it
	q.mu.Unlock()
	err := q.atDisk(func() error { return vfs.WriteFile(q.fs, q.dir, f.name(), b) })
	if q.made = err == nil; err != nil {
		q.Discard(f.of) // its other versions alone would give old bytes
	}
	return err
}

func (q *Folder) add(f file) {
	if q.inodes[f.of.Inode] == nil {
		q.inodes[f.of.Inode] = map[uint32]*entry{}
	}
	e := q.inodes[f.of.Inode][f.of.Stripe]
	if e == nil {
		e = &entry{arrival: f.arrival}
		q.inodes[f.of.Inode][f.of.Stripe], q.order = e, append(q.order, e)
	}
	e.files = append(e.files, f)
	q.arrival, q.files, q.bytes = max(q.arrival, f.arrival), q.files+1, q.bytes+f.space()
}

// Get reads a part. It returns rfs.ErrCorrupt if the file is damaged.
func (q *Folder) Get(x Stripe, p Part) (*Version, error) {
	defer q.takeTurn()()
	files := q.filesOf(x)
	i := slices.IndexFunc(files, func(f file) bool { return f.Part == p })
	if i < 0 {
		return nil, fmt.Errorf("version %v in %s: %w", p.Tag, q.dir, rfs.ErrNotFound)
	}
	var b []byte
	name := q.dir + "/" + files[i].name()
	if err := q.atDisk(func() (err error) { b, err = vfs.ReadFile(q.fs, name); return err }); err != nil {
		return nil, err
	}
	if v := decode(b); v != nil && StripeOf(&v.Common) == x && v.part() == p {
		return v, nil
	}
	return nil, fmt.Errorf("%s: %w", name, rfs.ErrCorrupt)
}

// Copies reads and checks the parts of a stripe.
func (q *Folder) Copies(x Stripe) (copies []Copy) {
	for _, p := range q.Parts(x) {
		c := Copy{Part: p, Unusable: true}
		if v, err := q.Get(x, p); err == nil {
			c.W, c.Unusable = v.W, false
		}
		copies = append(copies, c)
	}
	return copies
}

// Parts returns the parts of a stripe.
func (q *Folder) Parts(x Stripe) (parts []Part) {
	for _, f := range q.filesOf(x) {
		parts = append(parts, f.Part)
	}
	return parts
}

func (q *Folder) filesOf(x Stripe) []file {
	q.mu.Lock()
	defer q.mu.Unlock()
	if e := q.inodes[x.Inode][x.Stripe]; e != nil {
		return slices.Clone(e.files)
	}
	return nil
}

// List returns up to most stripes from a cursor on, and the next cursor. The first and the last cursor are 0.
func (q *Folder) List(from uint64, most int) (stripes []Stripe, next uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, e := range q.order[sort.Search(len(q.order), func(i int) bool { return q.order[i].arrival >= from }):] {
		if len(stripes) == most {
			return stripes, e.arrival
		}
		if len(e.files) > 0 {
			stripes = append(stripes, e.files[0].of)
		}
	}
	return stripes, 0
}

// Bytes returns the space that the files take.
func (q *Folder) Bytes() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// Discard forgets a stripe. Like Trim and Delete, it leaves the files to Shrink, so a crash can undo it.
func (q *Folder) Discard(x Stripe) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.doom(q.inodes[x.Inode][x.Stripe])
}

// Trim forgets an inode's stripes from a number on, if all their versions are below a tag.
func (q *Folder) Trim(inode rfs.InodeID, from uint32, tag rfs.Tag) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for stripe, e := range q.inodes[inode] {
		if stripe >= from && !slices.ContainsFunc(e.files, func(f file) bool { return !f.Tag.Less(tag) }) {
			q.doom(e)
		}
	}
}

// Delete forgets inodes.
func (q *Folder) Delete(r rfs.InodeRange) {
	q.mu.Lock()
	defer q.mu.Unlock()
	forget := func(inode rfs.InodeID) {
		for _, e := range q.inodes[inode] {
			q.doom(e)
		}
	}
	if r.End-r.First <= rfs.InodeID(len(q.inodes)) {
		for inode := r.First; inode < r.End; inode++ {
			forget(inode)
		}
		return
	}
	for inode := range q.inodes {
		if r.First <= inode && inode < r.End {
			forget(inode)
		}
	}
}

// doom takes the files from an entry, which may be nil. The oldest version goes first, so that no crash leaves it
// without the newer ones.
func (q *Folder) doom(e *entry) {
	if e == nil || len(e.files) == 0 {
		return
	}
	x := e.files[0].of
	if delete(q.inodes[x.Inode], x.Stripe); len(q.inodes[x.Inode]) == 0 {
		delete(q.inodes, x.Inode)
	}
	slices.SortFunc(e.files, func(a, b file) int { return a.Tag.Compare(b.Tag) })
	q.doomed, q.files, e.files = append(q.doomed, e.files...), q.files-len(e.files), nil
}

// Shrink removes the forgotten files, and then the oldest stripes until at most limit bytes are left. It returns the
// number of these stripes.
func (q *Folder) Shrink(limit int64) (evicted int, err error) {
	defer q.takeTurn()()
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.order) > 2*q.files {
		q.order = slices.DeleteFunc(q.order, func(e *entry) bool { return len(e.files) == 0 })
	}
	for {
		for len(q.doomed) == 0 && len(q.order) > 0 && (q.bytes > limit || q.files >= maxFiles) {
			evicted += min(1, len(q.order[0].files))
			q.doom(q.order[0])
			q.order = q.order[1:]
		}
		if len(q.doomed) == 0 {
			return evicted, nil
		}
		f := q.doomed[0]
		q.mu.Unlock()
		err := q.atDisk(func() error { return q.fs.Remove(q.dir + "/" + f.name()) })
		q.mu.Lock()
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return evicted, err
		}
		q.doomed, q.bytes = q.doomed[1:], q.bytes-f.space()
	}
}

func (q *Folder) takeTurn() (end func()) {
	q.turn <- struct{}{}
	return func() { <-q.turn }
}

// atDisk runs an operation, but waits only for patience. Later ones fail at once until it has returned.
func (q *Folder) atDisk(op func() error) error {
	if q.hung != nil && len(q.hung) == 0 {
		return errHung
	}
	done := make(chan error, 1)
	go func() { done <- op() }()
	select {
	case err := <-done:
		return err
	case <-time.After(patience):
		q.hung = done
		return errHung
	}
}
