package client_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
)

// lastRun leaves a directory of packed files that no client has open, and returns their bytes by name.
func lastRun(t *testing.T, fs *client.FS, n int) map[string][]byte {
	t.Helper()
	want := makeSmall(t, fs, "run", n)
	time.Sleep(time.Second)
	return want
}

// putOver opens a file with OpenTruncate, and writes p.
func putOver(t *testing.T, fs *client.FS, name string, p []byte) *client.File {
	t.Helper()
	f := openPath(t, fs, name, client.OpenWrite|client.OpenTruncate)
	writeAt(t, f, p, 0)
	return f
}

func mustClose(t *testing.T, f *client.File) {
	t.Helper()
	if err := f.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func hasAll(t *testing.T, fs *client.FS, want map[string][]byte) {
	t.Helper()
	for name, p := range want {
		f := openPath(t, fs, name, client.OpenRead)
		compare(t, f, p, unit)
		mustClose(t, f)
	}
}

// A job that runs again, on the same client or another, writes packs and keeps the inodes.
func TestOverwrittenFilesSharePacks(t *testing.T) { synctest.Test(t, testOverwrittenFilesSharePacks) }

func testOverwrittenFilesSharePacks(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	want := lastRun(t, a, 60)
	for run, fs := range []*client.FS{a, b, b} {
		before, inodes := fs.Stats().FullWrites, map[string]rfs.InodeID{}
		for i := range len(want) {
			name := fmt.Sprint("/run/", i)
			want[name] = pattern(uint64(100*run+i), (run+1)*(i*53%1000))
			f := putOver(t, fs, name, want[name])
			inodes[name] = f.Inode()
			mustClose(t, f)
		}
		time.Sleep(time.Second)
		if n := fs.Stats().FullWrites - before; n > 10 {
			t.Errorf("run %d: %d stripes for %d files", run, n, len(want))
		}
		for name, ino := range inodes {
			if at, err := fs.Walk(t.Context(), name); err != nil || at.Inode != ino || at.Size != int64(len(want[name])) {
				t.Errorf("run %d: %s was %v, and is %+v: %v", run, name, ino, at, err)
			}
		}
		hasAll(t, fs, want)
		time.Sleep(time.Second)
	}
	hasAll(t, newClient(t, d), want)
}

// A reader on another client sees the new bytes through the handle that it had open before.
func TestAnOpenFileIsOverwrittenThroughTheService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		a, b := newClient(t, d), newClient(t, d)
		want := lastRun(t, a, 40)
		reader := openPath(t, b, "/run/39", client.OpenRead)
		compare(t, reader, want["/run/39"], unit)
		for i := range len(want) { // a gets the directory back meanwhile
			mustClose(t, putOver(t, a, fmt.Sprint("/run/", i), []byte("new")))
		}
		compare(t, reader, []byte("new"), unit)
	})
}

// A client dies while it overwrites files of which some need shards of their own. The files are new up to one of them,
// which may be cut short, and old after it. No byte of the dead client appears in an old file that grows later.
func TestAnOverwriterDies(t *testing.T) {
	for prepares := int64(0); prepares < 24; prepares += testseed.Steps[int64](4, 1) {
		t.Run(fmt.Sprint(prepares), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { testAnOverwriterDies(t, prepares) }) })
	}
}

func testAnOverwriterDies(t *testing.T, prepares int64) {
	d := newCluster(t)
	victim, g := mortal(t, d)
	old := lastRun(t, victim, 12)
	g.left.Store(prepares)
	anew := func(i int) []byte { return pattern(uint64(100+i), []int{100, 200, 300, 4 * unit}[i/3]+i) }
	go func() {
		for i := 4; i < len(old); i++ {
			name := fmt.Sprint("/run/", i)
			f, err := victim.OpenPath(t.Context(), name, client.OpenWrite|client.OpenTruncate)
			if err != nil {
				return
			}
			_, err = f.WriteAt(t.Context(), anew(i), 0)
			if errors.Join(err, f.Close(t.Context())) != nil {
				return
			}
			if i%3 == 2 { // it cannot go into a pack while it is open
				_, _ = victim.OpenPath(t.Context(), name, client.OpenRead)
			}
		}
	}()
	g.waitDead(t)
	fs, ended := newClient(t, d), false
	for i := 4; i < len(old); i++ {
		name := fmt.Sprint("/run/", i)
		f := openPath(t, fs, name, client.OpenRead|client.OpenWrite)
		p := make([]byte, 5*unit)
		n, _ := f.ReadAt(t.Context(), p, 0)
		got, is := string(p[:n]), string(anew(i))
		switch {
		case got == string(old[name]):
			ended = true
			if _, err := f.Setattr(t.Context(), attr.SetAttr{Size: new(int64(len(p)))}); err != nil {
				t.Fatal(err)
			}
			compare(t, f, extend(old[name], len(p)), unit)
		case ended || n > len(is) || got != is[:n]:
			t.Fatalf("%s has %d bytes of %d, or %d before; an earlier file is not new: %v", name, n, len(is), len(old[name]), ended)
		default:
			ended = n < len(is)
		}
	}
}
