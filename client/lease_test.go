package client_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// cached writes to f until its session may cache it, and returns what it wrote last.
func cached(t *testing.T, meta *session.Client, fs *client.FS, f *client.File) (last string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		last = fmt.Sprintf("%020d", time.Now().UnixNano())
		writeAt(t, f, []byte(last), 0)
		if modeOf(t, meta, fs, f.Inode()) == attr.CacheReadWrite {
			return last
		}
	}
	t.Fatal("the writer has no cache after a minute")
	return ""
}

func modeOf(t *testing.T, meta *session.Client, fs *client.FS, ino rfs.InodeID) attr.CacheMode {
	t.Helper()
	all, err := meta.Openers(t.Context(), ino)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range all {
		if o.Session == fs.Session() {
			return o.Cache
		}
	}
	t.Fatalf("session %v is not among the openers %v", fs.Session(), all)
	return 0
}

// A writer caches again after another client has closed the file, or does not use it any more. The next client that
// uses it sees all.
func TestTheLeaseComesBack(t *testing.T) { synctest.Test(t, testTheLeaseComesBack) }

func testTheLeaseComesBack(t *testing.T) {
	d := newCluster(t)
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	a, b := newClient(t, d), newClient(t, d)
	f := createFile(t, a, "/leased")
	last := cached(t, c.Meta, a, f)

	g, err := b.OpenPath(t.Context(), "/leased", client.OpenRead)
	if err != nil {
		t.Fatal(err)
	}
	compare(t, g, []byte(last), len(last))
	if m := modeOf(t, c.Meta, a, f.Inode()); m != attr.CacheNone {
		t.Errorf("two use the file, and the writer has %v", m)
	}
	if err := g.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	last = cached(t, c.Meta, a, f)

	if g, err = b.OpenPath(t.Context(), "/leased", client.OpenRead|client.OpenWrite); err != nil {
		t.Fatal(err)
	}
	defer g.Close(context.Background())
	for range 2 { // one is idle, then the other
		compare(t, g, []byte(last), len(last))
		last = cached(t, c.Meta, a, f)
		compare(t, g, []byte(last), len(last))
		last = cached(t, c.Meta, b, g)
		compare(t, f, []byte(last), len(last))
		last = cached(t, c.Meta, a, f)
	}
}
