package vfs

import (
	"errors"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The guard reports a disk that hangs after eight ticks, and until the disk answers again.
func TestGuardTellsAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := NewDisk(0)
		g := NewGuard(d)
		f, err := g.Create("/f")
		if err != nil {
			t.Fatal(err)
		}
		for range 3 * GuardTicks {
			if g.Tick() {
				t.Fatal("an idle disk is overdue")
			}
		}
		answer := d.Hang()
		done := make(chan error)
		go func() { _, err := f.WriteAt([]byte("late"), 0); done <- err }()
		synctest.Wait()
		for i := range 3 * GuardTicks {
			if overdue := g.Tick(); overdue != (i >= GuardTicks-1) {
				t.Fatalf("tick %d: overdue: %v", i+1, overdue)
			}
		}
		if g.Idle() {
			t.Error("idle with a write under way")
		}
		answer()
		if err := <-done; err != nil {
			t.Error(err)
		}
		if g.Tick() || !g.Idle() {
			t.Error("still overdue after the answer")
		}
	})
}

// After End no operation reaches the disk, not even those on Pebble's files, and others can lock it.
func TestGuardEnds(t *testing.T) {
	for name, fsys := range map[string]FS{"simulated": NewDisk(0), "real": OS} {
		t.Run(name, func(t *testing.T) {
			dir := "/t"
			if fsys == OS {
				dir = filepath.Join(t.TempDir(), "t")
			}
			g := NewGuard(fsys)
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			check(g.Mkdir(dir))
			_, err := g.Lock(dir + "/LOCK")
			check(err)
			f, err := g.Create(dir + "/f")
			check(err)
			db, err := pebble.Open(dir+"/db", &pebble.Options{FS: g.Pebble(), Logger: quiet{}})
			check(err)
			check(db.Set([]byte("k"), []byte("v"), pebble.Sync))
			check(g.End())
			if _, err := f.WriteAt([]byte("x"), 0); !errors.Is(err, fs.ErrClosed) {
				t.Errorf("write after the end: %v", err)
			}
			if _, err := g.Open(dir+"/f", ReadOnly); !errors.Is(err, fs.ErrClosed) {
				t.Errorf("open after the end: %v", err)
			}
			_ = db.Close() // fails, and changes nothing
			l, err := fsys.Lock(dir + "/LOCK")
			check(err)
			check(l.Close())
			db, err = pebble.Open(dir+"/db", &pebble.Options{FS: fsys.Pebble(), Logger: quiet{}})
			check(err)
			v, c, err := db.Get([]byte("k"))
			if err != nil || string(v) != "v" {
				t.Errorf("%q, %v", v, err)
			}
			check(errors.Join(c.Close(), db.Close()))
			if n, err := fsys.Stat(dir + "/f"); err != nil || n.Size() != 0 {
				t.Error("the write after the end arrived", err)
			}
		})
	}
}

// A write that hangs when the guard ends may still reach the disk. Nobody else gets the lock before.
func TestGuardLocksUntilTheLastWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := NewDisk(0)
		g := NewGuard(d)
		_, lerr := g.Lock("/LOCK")
		f, err := g.Create("/f")
		if err = errors.Join(lerr, err); err != nil {
			t.Fatal(err)
		}
		answer := make(chan struct{})
		d.OnOp(func(Op, string) { <-answer })
		done := make(chan error)
		go func() { _, err := f.WriteAt([]byte("late"), 0); done <- err }()
		synctest.Wait()
		d.OnOp(nil)
		go func() { done <- g.End() }()
		synctest.Wait()
		if _, err := d.Lock("/LOCK"); !errors.Is(err, syscall.EWOULDBLOCK) {
			t.Errorf("lock with a write under way: %v", err)
		}
		close(answer)
		if err := errors.Join(<-done, <-done); err != nil {
			t.Error(err)
		}
		l, err := d.Lock("/LOCK")
		if err != nil {
			t.Fatal(err)
		}
		_ = l.Close()
	})
}

type quiet struct{}

func (quiet) Infof(string, ...any)  {}
func (quiet) Errorf(string, ...any) {}
func (quiet) Fatalf(string, ...any) {}

// One operation waits and waits. The disk gets more time only while it answers others that have waited, too.
func TestGuardTellsOverloadFromAHang(t *testing.T) {
	for othersTake, want := range map[int]int{1: GuardTicks, 2: GuardTicks + busyTicks} {
		g, ticks, first := NewGuard(NewDisk(0)), 0, 0
		other := func() error {
			for range othersTake {
				if ticks++; g.Tick() && first == 0 {
					first = ticks
				}
			}
			return nil
		}
		_ = g.do("read", "stuck", func() error {
			for range 100 {
				_ = g.do("read", "other", other)
			}
			return nil
		})
		if first != want {
			t.Errorf("other operations take %d ticks: overdue at tick %d, want %d", othersTake, first, want)
		}
	}
}

// End closes files while operations run. These must not use a descriptor whose number may have passed to another file.
func TestAFileMayBeClosedDuringAnyCall(t *testing.T) {
	for name, call := range map[string]func(File) error{
		"Sync":        File.Sync,
		"Allocate":    func(f File) error { return f.Allocate(0, 1) },
		"NoReadAhead": func(f File) error { NoReadAhead(f); return f.Truncate(0) },
	} {
		f, err := OS.Create(filepath.Join(t.TempDir(), "f"))
		if err != nil {
			t.Fatal(err)
		}
		closed := make(chan error)
		go func() { closed <- f.Close() }()
		for err == nil {
			err = call(f)
		}
		if closeErr := <-closed; closeErr != nil || !errors.Is(err, fs.ErrClosed) {
			t.Errorf("%s: %v; Close: %v", name, err, closeErr)
		}
	}
}

// Pebble's files keep the bare number of their descriptor, so End may close them only between two calls.
func TestGuardClosesPebblesFilesBetweenCalls(t *testing.T) {
	for name, call := range map[string]func(vfs.File) error{
		"SyncData":    vfs.File.SyncData,
		"SyncTo":      func(f vfs.File) error { _, err := f.SyncTo(1); return err },
		"Preallocate": func(f vfs.File) error { return f.Preallocate(0, 1) },
		"Fd": func(f vfs.File) error {
			if f.Fd() == vfs.InvalidFd {
				return fs.ErrClosed
			}
			return nil
		},
	} {
		g := NewGuard(OS)
		f, err := g.Pebble().Create(filepath.Join(t.TempDir(), "f"), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error)
		go func() { ended <- g.End() }()
		for err == nil {
			err = call(f)
		}
		if endErr := <-ended; endErr != nil || !errors.Is(err, fs.ErrClosed) {
			t.Errorf("%s: %v; End: %v", name, err, endErr)
		}
	}
}
