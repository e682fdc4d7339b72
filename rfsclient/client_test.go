package rfsclient_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"

	"rfs"
	"rfs/internal/config"
	"rfs/raftmeta/attr"
	"rfs/rfsclient"
)

// large has more bytes than a stripe.
var large = strings.Repeat("0123456789abcdefg", 40_000)

func TestFS(t *testing.T) {
	dev := newCluster(t, small())
	writer := connect(t, dev)
	check(t, errors.Join(writer.MkdirAll("a/b/empty", 0o755), writer.Symlink("b/c", "a/link"), writer.Symlink("/a/b/c", "absolute")))
	put(t, writer, "a/b/c", "some bytes")
	put(t, writer, "a/nothing", "")
	for _, c := range []*rfsclient.Client{writer, connect(t, dev)} {
		check(t, fstest.TestFS(c.FS(), "a/b/c", "a/b/empty", "a/link", "a/nothing", "absolute"))
	}
	_, err := writer.FS().Open("a/missing")
	if !os.IsNotExist(err) {
		t.Errorf("os.IsNotExist does not know %v", err)
	}
	fails(t, "a leading slash", errOf(fs.Stat(writer.FS(), "/a")), fs.ErrInvalid)
}

func TestLongListing(t *testing.T) {
	c := connect(t, shared)
	dir := newDir(t, c)
	const files = 1200 // more than one message has of such names
	for i := range files {
		check(t, c.Symlink("x", fmt.Sprintf("%s/%0250d", dir, i)))
	}
	d, err := connect(t, shared).Open(dir)
	check(t, err)
	names, listed := map[string]bool{}, 0
	for err == nil {
		var entries []fs.DirEntry
		entries, err = d.ReadDir(7)
		for _, e := range entries {
			names[e.Name()] = true
			listed++
		}
	}
	if err != io.EOF || len(names) != files || listed != files {
		t.Errorf("%d entries with %d names, then %v; want %d", listed, len(names), err, files)
	}
}

func TestSymbolicLinksStayInTheFileSystem(t *testing.T) {
	c := connect(t, shared)
	dir := newDir(t, c)
	put(t, c, dir+"/file", "inside")
	for link, target := range map[string]string{"absolute": "/" + dir + "/file", "up": "../../../" + dir + "/file", "local": os.Getenv("RFS_CONFIG")} {
		check(t, c.Symlink(target, dir+"/"+link))
	}
	content(t, c, dir+"/absolute", "inside")
	content(t, c, dir+"/up", "inside")
	fails(t, "a link to a local file", errOf(c.Open(dir+"/local")), fs.ErrNotExist)

	check(t, c.Symlink("file", dir+"/1"))
	for i := 2; i <= 41; i++ {
		check(t, c.Symlink(fmt.Sprint(i-1), fmt.Sprint(dir, "/", i)))
	}
	content(t, c, dir+"/40", "inside")
	fails(t, "41 links", errOf(c.Stat(dir+"/41")), syscall.ELOOP)
}

func TestTheKeyDecidesNotTheMode(t *testing.T) {
	old := syscall.Umask(0o027)
	c := connect(t, shared)
	syscall.Umask(old)
	dir := newDir(t, c)
	admin, err := shared.Connect()
	check(t, err)
	defer admin.Close()
	files, err := admin.Files(t.Context())
	check(t, err)
	defer files.Close(t.Context())
	top, err := files.Walk(t.Context(), dir)
	check(t, err)
	const stranger = 54321
	private, err := files.Mkdir(t.Context(), top.Inode, "private", syscall.S_ISGID, stranger, stranger)
	check(t, err)
	for name, mode := range map[string]uint32{"secret": attr.TypeFile | syscall.S_ISUID, "fifo": attr.TypeFIFO} {
		check(t, errOf(files.Mknod(t.Context(), private.Inode, name, attr.MknodSpec{Mode: mode, UID: stranger, GID: stranger})))
	}

	put(t, c, dir+"/mine", "")
	put(t, c, dir+"/private/mine", "")
	put(t, c, dir+"/private/secret", "changed")
	content(t, c, dir+"/private/secret", "changed")
	for name, want := range map[string]string{
		"mine":           fmt.Sprint("-rw-r----- ", os.Geteuid(), os.Getegid()),
		"private/mine":   fmt.Sprint("-rw-r----- ", os.Geteuid(), stranger),
		"private/secret": fmt.Sprint("u--------- ", stranger, stranger),
		"private/fifo":   fmt.Sprint("p--------- ", stranger, stranger),
	} {
		info, err := c.Stat(dir + "/" + name)
		check(t, err)
		st := info.Sys().(*syscall.Stat_t)
		if got := fmt.Sprint(info.Mode(), st.Uid, st.Gid); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
	fails(t, "open of a FIFO", errOf(c.Open(dir+"/private/fifo")), errors.ErrUnsupported)
	check(t, c.Remove(dir+"/private/secret"))
}

func TestQuota(t *testing.T) {
	c := connect(t, shared)
	dir := newDir(t, c)
	d, err := c.Open(dir)
	check(t, err)
	check(t, d.Sync())
	info, err := d.Stat()
	check(t, err)
	check(t, shared.Admin().Meta.SetQuota(t.Context(), rfs.InodeID(info.Sys().(*syscall.Stat_t).Ino), attr.Quota{Files: 5}))
	for i := 0; i < 10 && err == nil; i++ {
		err = c.Mkdir(fmt.Sprint(dir, "/", i), 0o755)
	}
	fails(t, "10 directories in a quota of 5 files", err, syscall.EDQUOT)
}

func TestClientsSeeEachOthersWrites(t *testing.T) {
	a, b := connect(t, shared), connect(t, shared)
	name := newDir(t, a) + "/file"
	f := begin(t, a, name, large)
	if info, err := b.Stat(name); err != nil || info.Size() != int64(len(large)) {
		t.Errorf("stat of a file that another client writes: %v, %v", info, err)
	}
	content(t, b, name, large)
	check(t, f.Truncate(0))

	var writers sync.WaitGroup
	for _, c := range []*rfsclient.Client{a, b} {
		log, err := c.OpenFile(name, os.O_WRONLY|os.O_APPEND, 0)
		check(t, err)
		writers.Go(func() {
			for range 10 {
				if _, err := log.Write([]byte("line\n")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	writers.Wait()
	check(t, b.Remove(name))
	if got, err := io.ReadAll(io.NewSectionReader(f, 0, 1000)); err != nil || string(got) != strings.Repeat("line\n", 20) {
		t.Errorf("a removed file after 20 appends: %q, %v", got, err)
	}
}

func TestOpenAlwaysFindsAFileThatIsBeingReplaced(t *testing.T) {
	a, b := connect(t, shared), connect(t, shared)
	dir := newDir(t, a)
	put(t, a, dir+"/file", "whole")
	t.Run("writer", func(t *testing.T) {
		t.Parallel()
		for range 20 {
			put(t, a, dir+"/next", "whole")
			check(t, a.Rename(dir+"/next", dir+"/file"))
		}
	})
	t.Run("reader", func(t *testing.T) {
		t.Parallel()
		for range 50 {
			content(t, b, dir+"/file", "whole")
		}
	})
}

func TestBadInput(t *testing.T) {
	key := t.TempDir() + "/other.key"
	check(t, config.NewIdentity().Write(key))
	meta := fmt.Sprintf("meta = [%q]\n", shared.ClientConfig().Meta[0])
	nobody := t.TempDir() + "/sock"
	for text, want := range map[string]string{
		meta + "sofft = true":                     "sofft",
		meta + `key_file = "` + key + `.missing"`: key + ".missing",
		meta + `key_file = "` + key + `"`:         "does not belong to cluster",
		`meta = ["unix:` + nobody + `"]` + "\ntimeout = \"1s\"\n" + `key_file = "` + key + `"`: nobody,
	} {
		if _, err := rfsclient.Open(configFile(t, []byte(text))); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want an error with %q", text, err, want)
		} else if want == nobody {
			fails(t, "nobody listens", err, rfs.ErrUnavailable)
		}
	}
	fails(t, "no configuration", errOf(rfsclient.Open(t.TempDir()+"/missing.toml")), fs.ErrNotExist)

	c := connect(t, shared)
	fails(t, "O_NOFOLLOW", errOf(c.OpenFile("/", syscall.O_NOFOLLOW, 0)), fs.ErrInvalid)
	fails(t, "no name", errOf(c.Open("")), fs.ErrNotExist)
	fails(t, "no target", c.Symlink("", "link"), fs.ErrNotExist)
	fails(t, "removing the root", c.Remove("/"), syscall.EINVAL)
	check(t, c.MkdirAll("/", 0o755))
}
