package client_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// A lone is a client that works alone in the directory /run, with the bytes that its files must have.
type lone struct {
	*client.FS
	t     *testing.T
	gate  *gate
	other *client.FS
	dir   rfs.InodeID
	want  map[string][]byte
	seed  uint64
}

// loneSizes lie around the bounds of a cell, of a file in a pack, of a pack and of a stripe.
var loneSizes = []int{1, cell, cell + 1, 2 * cell, 2*cell + 1, 4*cell + 1, 4 * unit, 9 * unit}

func runLone(t *testing.T, story func(*testing.T, *lone)) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		l := &lone{t: t, other: newClient(t, d), seed: 100}
		l.FS, l.gate = mortal(t, d)
		l.want = makeFiles(t, l.other, "run", 2*len(loneSizes), func(i int) int { return loneSizes[i%len(loneSizes)] })
		time.Sleep(time.Second)
		dir, err := l.Walk(t.Context(), "/run")
		if err != nil {
			t.Fatal(err)
		}
		l.dir = dir.Inode
		for i := range 8 { // it gets the directory
			l.put(fmt.Sprint("first", i), client.OpenTruncate, 1)
		}
		time.Sleep(100 * time.Millisecond)
		story(t, l)
	})
}

// open opens or makes a file, as a kernel does.
func (l *lone) open(name string, flags client.OpenFlags) (f *client.File) {
	l.t.Helper()
	a, err := l.Lookup(l.t.Context(), l.dir, name)
	if err == nil {
		f, err = l.Open(l.t.Context(), a.Inode, flags)
	} else {
		f, _, err = l.Create(l.t.Context(), l.dir, name, attr.CreateSpec{Mode: 0o644, Excl: true}, flags)
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return f
}

// put opens a file with OpenTruncate or OpenAppend, writes n bytes, and closes it.
func (l *lone) put(name string, flags client.OpenFlags, n int) {
	l.t.Helper()
	l.seed++
	f, p, path := l.open(name, flags), pattern(l.seed, n), "/run/"+name
	writeAt(l.t, f, p, 0)
	mustClose(l.t, f)
	if flags == client.OpenTruncate {
		l.want[path] = nil
	}
	l.want[path] = append(l.want[path], p...)
}

// withoutService fails if work waits for an answer of the metadata service.
func (l *lone) withoutService(work func()) {
	l.t.Helper()
	l.gate.noService.Store(true)
	rescue := time.AfterFunc(time.Second, func() { l.gate.noService.Store(false) })
	work()
	if l.gate.noService.Store(false); !rescue.Stop() {
		l.t.Error("the client has waited for the service")
	}
}

// keep has the client keep its open of a file.
func (l *lone) keep(name string) {
	for range 3 {
		l.put(name, client.OpenAppend, 10)
	}
}

func (l *lone) stat(fs *client.FS, name string) attr.Attr {
	l.t.Helper()
	a, err := fs.Lookup(l.t.Context(), l.dir, name)
	if err != nil {
		l.t.Fatal(err)
	}
	return a
}

func TestFilesOfAnySizeAreWrittenWithoutTheService(t *testing.T) {
	runLone(t, func(t *testing.T, l *lone) {
		for run := range 3 {
			l.withoutService(func() {
				for i := range loneSizes {
					size := loneSizes[(i+3*run)%len(loneSizes)]
					l.put(fmt.Sprint(8+i), client.OpenTruncate, size)
					l.put(fmt.Sprint("new", run, i), client.OpenTruncate, size)
				}
			})
			time.Sleep(time.Second)
			hasAll(t, l.FS, l.want)
		}
		hasAll(t, l.other, l.want)
		for i, size := range loneSizes {
			name := fmt.Sprint("new", 0, i)
			if a := l.stat(l.other, name); a.Holes != 0 || a.Writers || (a.Place.Pack != 0) != (size <= 2*cell) || a.Place.Pack == 0 && a.Filled.Sure() != a.Size {
				t.Errorf("a file of %d bytes has %+v", size, a)
			}
			l.put(name, client.OpenAppend, 10) // it leaves its pack
			l.put(fmt.Sprint(8+i), client.OpenAppend, 10)
		}
		hasAll(t, l.other, l.want)
	})
}

func TestLinesAreAppendedWithoutTheService(t *testing.T) {
	for name, before := range map[string]func(*testing.T, *client.File) error{
		"plain":       func(*testing.T, *client.File) error { return nil },
		"after fsync": func(t *testing.T, f *client.File) error { return f.Sync(t.Context()) },
		"emptied":     func(t *testing.T, f *client.File) error { return f.Truncate(t.Context(), 0) },
		"shortened":   func(t *testing.T, f *client.File) error { return f.Truncate(t.Context(), 5) },
	} {
		t.Run(name, func(t *testing.T) {
			runLone(t, func(t *testing.T, l *lone) {
				for _, name := range []string{"9", "14", "new"} {
					l.keep(name)
					f := l.open(name, client.OpenWrite)
					if err := before(t, f); err != nil {
						t.Fatal(err)
					}
					l.want["/run/"+name] = l.want["/run/"+name][:l.stat(l.FS, name).Size]
					mustClose(t, f)
					l.withoutService(func() {
						for range 20 {
							l.put(name, client.OpenAppend, 30)
							time.Sleep(5 * time.Millisecond)
						}
					})
				}
				hasAll(t, l.other, l.want)
				time.Sleep(time.Second)
				if a := l.stat(l.other, "new"); a.Writers || a.Holes != 0 || a.Filled.Sure() != a.Size {
					t.Errorf("after the last close the file has %+v", a)
				}
			})
		})
	}
}

func TestAnOpenFileIsEmptiedWithoutTheService(t *testing.T) {
	runLone(t, func(t *testing.T, l *lone) {
		f := l.open("15", client.OpenRead|client.OpenWrite)
		for _, size := range []int{5 * unit, 100, 3 * cell, 7} {
			mustSync(t, f)
			l.stat(l.FS, "15")
			l.withoutService(func() {
				l.put("15", client.OpenTruncate, size)
				compare(t, f, l.want["/run/15"], unit)
			})
		}
		if err := f.Truncate(t.Context(), 6*unit); err != nil { // no old byte comes back
			t.Fatal(err)
		}
		l.want["/run/15"] = extend(l.want["/run/15"], 6*unit)
		hasAll(t, l.other, l.want)
	})
}

// Each closed line outlives its client, and so does a file that was closed before it.
func TestAClientDiesWithAKeptOpen(t *testing.T) {
	runLone(t, func(t *testing.T, l *lone) {
		l.keep("dated")
		if _, err := l.Setattr(t.Context(), l.stat(l.FS, "dated").Inode, attr.SetAttr{Mtime: new(int64(1))}); err != nil {
			t.Fatal(err)
		}
		l.keep("log")
		l.put("14", client.OpenTruncate, 3*cell)
		l.put("log", client.OpenAppend, 30)
		f := l.open("15", client.OpenTruncate) // the service never hears of this
		l.gate.noService.Store(true)
		writeAt(t, f, pattern(1, 4*unit), 0)
		time.Sleep(time.Second)
		l.gate.dead.Store(true)
		hasAll(t, l.other, l.want)
		if a := l.stat(l.other, "dated"); a.Mtime != 1 {
			t.Errorf("a closed file has got the mtime %d", a.Mtime)
		}
	})
}

// A client dies right after close(2), and its reports were slow. A file of 8 MiB is there, and a smaller one is as it
// was.
func TestAClientDiesAfterAClose(t *testing.T) {
	const large = 8 << 20
	for _, x := range []struct {
		name string
		size int
	}{{"new", large}, {"15", large}, {"15", 5 * unit}, {"15", 3 * cell}} {
		t.Run(fmt.Sprint(x), func(t *testing.T) {
			runLone(t, func(t *testing.T, l *lone) {
				l.gate.noService.Store(true)
				time.AfterFunc(2*time.Second, func() { l.gate.noService.Store(false) })
				f, p := l.open(x.name, client.OpenTruncate), pattern(1, x.size)
				writeAt(t, f, p, 0)
				if err := f.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
				if l.gate.dead.Store(true); x.size == large {
					l.want["/run/"+x.name] = p
				}
				time.Sleep(time.Minute) // the service deletes the objects of which it has not heard
				hasAll(t, l.other, l.want)
			})
		})
	}
}
