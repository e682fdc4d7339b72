package client_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// makeSmall makes n small files in a new directory, and returns their bytes by name.
func makeSmall(t *testing.T, fs *client.FS, dir string, n int) map[string][]byte {
	t.Helper()
	return makeFiles(t, fs, dir, n, func(i int) int { return 1 + i*371%cell })
}

// makeFiles is makeSmall for files of other sizes.
func makeFiles(t *testing.T, fs *client.FS, dir string, n int, size func(i int) int) map[string][]byte {
	t.Helper()
	if _, err := fs.Mkdir(t.Context(), rfs.RootInode, dir, 0o755, 0, 0); err != nil {
		t.Fatal(err)
	}
	want := map[string][]byte{}
	for i := range n {
		name := fmt.Sprintf("/%s/%d", dir, i)
		f, err := fs.CreatePath(t.Context(), name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		want[name] = pattern(uint64(i), size(i))
		writeAt(t, f, want[name], 0)
		if err := f.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return want
}

func openPath(t *testing.T, fs *client.FS, name string, flags client.OpenFlags) *client.File {
	t.Helper()
	f, err := fs.OpenPath(t.Context(), name, flags)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close(t.Context()) })
	return f
}

func TestSmallFilesSharePacks(t *testing.T) { synctest.Test(t, testSmallFilesSharePacks) }

func testSmallFilesSharePacks(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	want := makeSmall(t, a, "packs", 60)
	packs := map[rfs.InodeID]int{}
	for name, p := range want {
		f := openPath(t, b, name, client.OpenRead)
		compare(t, f, p, len(p))
		at, err := f.Attr(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		packs[at.Place.Pack]++
		compare(t, openPath(t, a, name, client.OpenRead), p, len(p))
	}
	t.Log(packs)
	if packs[0] > 20 {
		t.Errorf("%d of %d files are in no pack", packs[0], len(want))
	}
	// Each file leaves its pack when it is written again. The readers above have it open.
	i := 0
	for name, p := range want {
		i++
		f := openPath(t, []*client.FS{a, b}[i%2], name, client.OpenWrite|client.OpenRead)
		writeAt(t, f, []byte("new"), int64(len(p)))
		p = append(p, "new"...)
		compare(t, openPath(t, a, name, client.OpenRead), p, len(p))
		compare(t, openPath(t, b, name, client.OpenRead), p, len(p))
	}
}

// Times that a program gives a new small file stay, whether it sets them before it closes the file, as tar(1) does, or
// afterwards.
func TestTimesOfPackedFiles(t *testing.T) { synctest.Test(t, testTimesOfPackedFiles) }

func testTimesOfPackedFiles(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	makeSmall(t, a, "times", 5) // the directory is delegated from here on
	const then = 1e18
	var files []rfs.InodeID
	for i := range 40 {
		f, err := a.CreatePath(t.Context(), fmt.Sprint("/times/", i, "-part"), attr.CreateSpec{Mode: 0o600}, client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		writeAt(t, f, pattern(1, 100+i), 0)
		set := func() {
			if _, err := a.Setattr(t.Context(), f.Inode(), attr.SetAttr{Mtime: new(then + int64(i)), Mode: new(uint32(0o640))}); err != nil {
				t.Fatal(err)
			}
		}
		if i%2 == 0 {
			set()
		}
		if err := f.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if i%2 == 1 {
			set()
		}
		files = append(files, f.Inode())
	}
	if err := a.SyncFiles(t.Context(), files); err != nil {
		t.Fatal(err)
	}
	for i, fs := range []*client.FS{a, b} {
		for j := range files {
			at, err := fs.Walk(t.Context(), fmt.Sprint("/times/", j, "-part"))
			if err != nil {
				t.Fatal(err)
			}
			if at.Mtime != then+int64(j) || at.Size != int64(100+j) || at.Mode&0o777 != 0o640 {
				t.Errorf("client %d, file %d: %d bytes, mode %o, mtime %d, want %d", i, j, at.Size, at.Mode, at.Mtime, int64(then)+int64(j))
			}
		}
	}
}

// The first file of a pack loses its last name before the service has heard of the others.
func TestALockFileTakesNoPackAlong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := newCluster(t), t.Context()
		a, must := newClient(t, d), metatest.Must[attr.Attr](t)
		makeSmall(t, a, "locks", 20)
		dir := must(a.Walk(ctx, "/locks")).Inode
		put := func(name string) rfs.InodeID {
			f := createFile(t, a, "/locks/"+name)
			writeAt(t, f, pattern(1, 100), 0)
			metatest.OK(t, f.Close(ctx))
			return f.Inode()
		}
		for i := range 20 { // work on linked files gets the client their link group
			must(a.Link(ctx, must(a.Lookup(ctx, dir, fmt.Sprint(i))).Inode, dir, fmt.Sprint("link", i)))
		}
		for i := range 200 {
			f := must(a.Lookup(ctx, dir, fmt.Sprint("link", i%20)))
			must(a.Link(ctx, f.Inode, dir, "third"))
			must(a.Unlink(ctx, dir, "third"))
			time.Sleep(10 * time.Millisecond)
		}
		const rounds = 4
		for i := range rounds {
			must(a.Link(ctx, put("tmp"), dir, "lock"))
			must(a.Unlink(ctx, dir, "tmp"))
			must(a.Unlink(ctx, dir, "lock"))
			put(fmt.Sprint("result", i))
			metatest.OK(t, a.SyncDir(ctx, dir))
		}
		time.Sleep(10 * time.Second)
		b := newClient(t, d)
		for i := range rounds {
			compare(t, openPath(t, b, fmt.Sprint("/locks/result", i), client.OpenRead), pattern(1, 100), 100)
		}
	})
}
