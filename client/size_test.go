package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
)

// While one client has a file open, that client knows the size, else the
// metadata service does. These tests put events between the moments at which the knowledge changes hands.

// slowOpens lets things happen after an open or a truncation took effect and before its answer arrives.
type slowOpens struct {
	client.Meta
	meanwhile, truncated, listed, committed func()

	answered func() // happens once, before the answer to a question for attributes arrives
}

func (m *slowOpens) answer() {
	if f := m.answered; f != nil {
		m.answered = nil
		f()
	}
}

func (m *slowOpens) Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	defer m.answer()
	return m.Meta.Lookup(ctx, dir, name)
}

func (m *slowOpens) Getattr(ctx context.Context, ino rfs.InodeID) (attr.Attr, error) {
	defer m.answer()
	return m.Meta.Getattr(ctx, ino)
}

func (m *slowOpens) Link(ctx context.Context, ino, dir rfs.InodeID, name string) (attr.Attr, error) {
	defer m.answer()
	return m.Meta.Link(ctx, ino, dir, name)
}

func (m *slowOpens) Create(ctx context.Context, dir rfs.InodeID, name string, spec attr.CreateSpec) (attr.OpenResult, error) {
	defer m.answer()
	return m.Meta.Create(ctx, dir, name, spec)
}

func (m *slowOpens) Commit(ctx context.Context, ino rfs.InodeID, spec attr.CommitSpec) (attr.Attr, error) {
	a, err := m.Meta.Commit(ctx, ino, spec)
	if m.committed != nil {
		m.committed()
	}
	return a, err
}

func (m *slowOpens) Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	list, last, err := m.Meta.Readdir(ctx, dir, cookie, limit, plus)
	if m.listed != nil {
		m.listed()
	}
	return list, last, err
}

func (m *slowOpens) Setattr(ctx context.Context, ino rfs.InodeID, set attr.SetAttr) (attr.Attr, error) {
	a, err := m.Meta.Setattr(ctx, ino, set)
	if m.truncated != nil {
		m.truncated()
	}
	return a, err
}

func (m *slowOpens) Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	res, err := m.Meta.Open(ctx, ino, mode)
	if f := m.meanwhile; f != nil {
		m.meanwhile = nil
		f()
	}
	return res, err
}

func openFile(t *testing.T, fs *client.FS, id rfs.InodeID) *client.File {
	t.Helper()
	f, err := fs.Open(t.Context(), id, client.OpenRead|client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close(context.Background()) })
	return f
}

// awaitBefore waits for an event that comes before what ends with over.
func awaitBefore(t *testing.T, event <-chan struct{}, over <-chan error) {
	t.Helper()
	select {
	case <-event:
	case err := <-over:
		t.Fatalf("it ended too early: %v", err)
	}
}

func closeFile(t *testing.T, f *client.File) {
	t.Helper()
	if err := f.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// appended appends a record, which must come to lie at off.
func appended(t *testing.T, f *client.File, off int64) {
	t.Helper()
	if at, _, err := f.Append(t.Context(), bytes.Repeat([]byte{'r'}, 64)); at != off || err != nil {
		t.Errorf("appended at %d, %v; the end was %d", at, err, off)
	}
}

func TestTheLastHandleIsClosedWhileTheNextIsOpened(t *testing.T) {
	synctest.Test(t, testTheLastHandleIsClosedWhileTheNextIsOpened)
}

func testTheLastHandleIsClosedWhileTheNextIsOpened(t *testing.T) {
	m := &slowOpens{}
	fs := newClientWith(t, newCluster(t), client.Config{Meta: m})
	f := createFile(t, fs, "/closed")
	writeAt(t, f, pattern(1, 1000), 0)
	m.meanwhile = func() { closeFile(t, f) }
	g := openFile(t, fs, f.Inode())
	compare(t, g, pattern(1, 1000), 1000)
	appended(t, g, 1000)
}

// The owner of a file is set, as SQLite does each time that it opens one, while another thread opens the file. The
// session notes the size together with the owner, and the answer to the open lacks it.
func TestTheSizeIsNotedWhileAnotherHandleIsOpened(t *testing.T) {
	for name, closes := range map[string]bool{"kept open": false, "closed": true} {
		simnet.Run(t, name, func(t *testing.T) {
			m := &slowOpens{}
			fs := newClientWith(t, newCluster(t), client.Config{Meta: m})
			if _, err := fs.Mkdir(t.Context(), rfs.RootInode, "noted "+name, 0o755, 0, 0); err != nil && !errors.Is(err, rfs.ErrExist) {
				t.Fatal(err)
			}
			for i := range 4 { // then the directory is delegated to the session
				closeFile(t, createFile(t, fs, fmt.Sprintf("/noted %s/%d", name, i)))
			}
			f := createFile(t, fs, "/noted "+name+"/f")
			closeFile(t, openFile(t, fs, f.Inode())) // the service hears of the file
			writeAt(t, f, pattern(1, 1000), 0)
			m.meanwhile = func() {
				if a, err := fs.Setattr(t.Context(), f.Inode(), attr.SetAttr{UID: new(uint32(7))}); a.Size != 1000 || err != nil {
					t.Errorf("size %d, %v", a.Size, err)
				}
				if closes {
					closeFile(t, f)
				}
			}
			g := openFile(t, fs, f.Inode())
			if g.Size() != 1000 {
				t.Errorf("size %d, want 1000", g.Size())
			}
			compare(t, g, pattern(1, 1000), 1000)
		})
	}
}

func TestAFileIsClosedWhileItIsListed(t *testing.T) {
	synctest.Test(t, testAFileIsClosedWhileItIsListed)
}

func testAFileIsClosedWhileItIsListed(t *testing.T) {
	m := &slowOpens{}
	fs := newClientWith(t, newCluster(t), client.Config{Meta: m})
	f := createFile(t, fs, "/listed")
	writeAt(t, f, pattern(1, 1000), 0)
	m.listed = func() { closeFile(t, f) }
	list, _, err := fs.ReadDir(t.Context(), rfs.RootInode, 0, 0, true)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range list {
		if e.Name == "listed" && e.Attr.Size != 1000 {
			t.Errorf("size %d, want 1000", e.Attr.Size)
		}
	}
}

// An answer that the close of a file has overtaken does not have the file's size. A kernel that believed it would end
// programs that have mapped the file.
func TestAFileIsClosedWhileItsAttributesAreAsked(t *testing.T) {
	var fs *client.FS // of the subtest
	for name, ask := range map[string]func(t *testing.T, id rfs.InodeID, name string) (attr.Attr, error){
		"lookup": func(t *testing.T, _ rfs.InodeID, name string) (attr.Attr, error) {
			return fs.Lookup(t.Context(), rfs.RootInode, name)
		},
		"getattr": func(t *testing.T, id rfs.InodeID, _ string) (attr.Attr, error) {
			return fs.Getattr(t.Context(), id)
		},
		"link": func(t *testing.T, id rfs.InodeID, name string) (attr.Attr, error) {
			return fs.Link(t.Context(), id, rfs.RootInode, name+" again")
		},
		"create": func(t *testing.T, _ rfs.InodeID, name string) (attr.Attr, error) {
			f, a, err := fs.Create(t.Context(), rfs.RootInode, name, attr.CreateSpec{}, client.OpenRead)
			if err == nil {
				compare(t, f, pattern(1, 1000), 1000)
				closeFile(t, f)
			}
			return a, err
		},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			m := &slowOpens{}
			fs = newClientWith(t, newCluster(t), client.Config{Meta: m})
			f := createFile(t, fs, "/asked by "+name)
			writeAt(t, f, pattern(1, 1000), 0)
			m.answered = func() { closeFile(t, f) }
			a, err := ask(t, f.Inode(), "asked by "+name)
			if a.Size != 1000 || err != nil {
				t.Errorf("size %d, %v, want 1000", a.Size, err)
			}
			now, err := fs.Getattr(t.Context(), f.Inode())
			if asksAgain := name == "lookup" || name == "getattr"; err != nil || asksAgain && a.Mtime != now.Mtime {
				t.Errorf("the time of the last write is %d, want %d, %v", a.Mtime, now.Mtime, err)
			}
		})
	}
}

func TestASizeIsCommittedWhileTheLeaseComesBack(t *testing.T) {
	synctest.Test(t, testASizeIsCommittedWhileTheLeaseComesBack)
}

func testASizeIsCommittedWhileTheLeaseComesBack(t *testing.T) {
	d := newCluster(t)
	m := &slowOpens{}
	fs := newClientWith(t, d, client.Config{Meta: m})
	f := createFile(t, fs, "/back")
	other := newClient(t, d)
	g := openFile(t, other, f.Inode())
	writeAt(t, f, []byte("begins"), 0)
	writeAt(t, g, pattern(2, 5000), 0)
	closeFile(t, g)
	if err := other.Close(t.Context()); err != nil { // sends what it closed
		t.Fatal(err)
	}
	m.meanwhile = func() { writeAt(t, f, []byte("begins"), 0) }
	appended(t, openFile(t, fs, f.Inode()), 5000)
}

// A size that was known before another client truncated does not come back with the next write.
func TestAWriteAfterAnothersTruncation(t *testing.T) {
	synctest.Test(t, testAWriteAfterAnothersTruncation)
}

func testAWriteAfterAnothersTruncation(t *testing.T) {
	d := newCluster(t)
	f := createFile(t, newClient(t, d), "/rotated")
	writeAt(t, f, pattern(4, 10_000), 0)
	g := openFile(t, newClient(t, d), f.Inode())
	if err := g.Truncate(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	writeAt(t, f, []byte("first"), 0)
	appended(t, f, 5)
	if a, err := g.Attr(t.Context()); a.Size != 69 || err != nil {
		t.Errorf("size %d, %v", a.Size, err)
	}
}

// An open helps with a truncation under way. If it does so late, bytes that were written since
// stay intact.
func TestATruncationIsCarriedOutTwice(t *testing.T) {
	synctest.Test(t, testATruncationIsCarriedOutTwice)
}

func testATruncationIsCarriedOutTwice(t *testing.T) {
	d := newCluster(t)
	recorded, over := make(chan struct{}), make(chan error)
	l := &lateLegs{late: func(uint8) bool { return true }, taken: make(chan struct{}, 100), resolved: make(chan struct{})}
	f := createFile(t, newClientWith(t, d, client.Config{Meta: &slowOpens{truncated: func() { close(recorded) }}, Transport: &tap{call: l.call}}), "/twice")
	writeAt(t, f, pattern(5, 10_000), 0)
	mustSync(t, f)
	l.on.Store(true) // the truncation waits for its zeros
	want := append(pattern(5, 1000), pattern(6, 5000)...)
	helper := newClientWith(t, d, client.Config{Meta: &slowOpens{meanwhile: func() {
		l.release()
		if err := <-over; err != nil {
			t.Error(err)
		}
		writeAt(t, f, want[1000:], 1000)
	}}})
	go func() { over <- f.Truncate(t.Context(), 1000) }()
	awaitBefore(t, recorded, over)
	compare(t, openFile(t, helper, f.Inode()), want, len(want))
}

// A size that was set is seen from then on, whether the directory is delegated yet or not. Writes within the size of a
// shared file cost no command each. The other client still sees their time, and the size that it sets stays.
func TestWritesWithinASharedFile(t *testing.T) { synctest.Test(t, testWritesWithinASharedFile) }

func testWritesWithinASharedFile(t *testing.T) {
	d := newCluster(t)
	var commits atomic.Int32
	fs := newClientWith(t, d, client.Config{Meta: &slowOpens{committed: func() { commits.Add(1) }}})
	f := createFile(t, fs, "/within")
	writeAt(t, f, pattern(1, 100_000), 0)
	other := newClient(t, d)
	g := openFile(t, other, f.Inode())
	writeAt(t, g, []byte{1}, 0)
	writeAt(t, f, []byte{1}, 0)
	before, err := g.Attr(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	commits.Store(0)
	const writes = 50
	for i := range writes {
		writeAt(t, f, []byte{byte(i)}, int64(i))
	}
	if n := commits.Load(); n > writes/2 { // after a pause the client reports by itself
		t.Errorf("%d writes within the file's size were reported by %d commands", writes, n)
	}
	if a, err := g.Attr(t.Context()); err != nil || a.Mtime <= before.Mtime || a.Size != 100_000 {
		t.Errorf("the other client sees %d bytes of %d ns, %v; before the writes it was %d ns", a.Size, a.Mtime, err, before.Mtime)
	}
	writeAt(t, f, []byte{1}, 99_999)
	if err := g.Truncate(t.Context(), 10); err != nil {
		t.Fatal(err)
	}
	mustSync(t, f)
	if a, err := g.Attr(t.Context()); err != nil || a.Size != 10 {
		t.Errorf("the file has %d bytes after its truncation to 10, %v", a.Size, err)
	}
}

func TestSizeAfterTruncate(t *testing.T) { synctest.Test(t, testSizeAfterTruncate) }

func testSizeAfterTruncate(t *testing.T) {
	fs := newClient(t, newCluster(t))
	for i := range 60 {
		f := createFile(t, fs, fmt.Sprint("/trunc", i))
		size := int64(1000 + i)
		a, err := fs.Setattr(t.Context(), f.Inode(), attr.SetAttr{Size: &size})
		if err != nil || a.Size != size {
			t.Fatalf("%d: %d bytes, %v", i, a.Size, err)
		}
		for range 5 {
			if a, err := fs.Getattr(t.Context(), f.Inode()); err != nil || a.Size != size {
				t.Fatalf("%d: then %d bytes, want %d, %v", i, a.Size, size, err)
			}
		}
	}
}
