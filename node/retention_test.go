package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A tenant is a client with the root's trash and purge at hand.
type tenant struct {
	*client.FS
	*testing.T
	cluster *Cluster
	root    *subtree.Scope
}

func newTenant(t *testing.T, d *DevCluster) *tenant {
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	x := &tenant{T: t, cluster: c, root: &subtree.Scope{Service: c.Meta, Dir: rfs.RootInode, IsDir: true}}
	x.FS, err = c.Files(t.Context())
	x.ok(err)
	t.Cleanup(func() { x.ok(errors.Join(x.Close(context.Background()), c.Close())) })
	return x
}

func (x *tenant) ok(err error) {
	x.Helper()
	if err != nil {
		x.Fatal(err)
	}
}

func (x *tenant) put(dir rfs.InodeID, name string, size int) error {
	f, _, err := x.Create(x.Context(), dir, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	x.ok(err)
	_, err = f.WriteAt(x.Context(), bytes.Repeat([]byte{1}, size), 0)
	return errors.Join(err, f.Close(x.Context()))
}

func (x *tenant) remove(name string) {
	_, err := x.Unlink(x.Context(), rfs.RootInode, name)
	x.ok(err)
}

func (x *tenant) trash() (names []string) {
	x.ok(x.root.Scan(x.Context(), &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}}, func(rep *metapb.SubtreeReply) error {
		for path := range rep.Paths() {
			names = append(names, path)
		}
		return nil
	}))
	slices.Sort(names)
	return names
}

// A writer that is faster than the heartbeats waits for the trash, which gives up its oldest files. Only a cluster
// whose files are in use is full.
func TestTheTrashMakesRoom(t *testing.T) { synctest.Test(t, testTheTrashMakesRoom) }

func testTheTrashMakesRoom(t *testing.T) {
	o := small
	o.Replicas, o.Targets, o.Scheme, o.Capacity = 1, 3, "ec:2+1", 32<<20
	d := startDev(t, o)
	x := newTenant(t, d)
	x.ok(x.root.SetTrash(t.Context(), time.Hour))
	const files, size = 20, 4 << 20
	for i := range files {
		x.ok(x.put(rfs.RootInode, fmt.Sprintf("%02d", i), size))
		if x.remove(fmt.Sprintf("%02d", i)); i == 0 {
			time.Sleep(2 * time.Second) // the targets hear that there is trash
		}
	}
	time.Sleep(10 * time.Second) // the leader may still be making space after the last write
	left := x.trash()
	if len(left) < 2 || len(left) == files || left[0] != fmt.Sprintf("%02d", files-len(left)) {
		t.Errorf("the trash has %v", left)
	}
	leading(t, d).measure(func(name string, v float64, _ ...string) {
		if name == "rfs_meta_trash_bytes" && v != float64(len(left)*size) {
			t.Errorf("the metric has %v bytes of %d files", v, len(left))
		}
	})
	var err error
	for i := 0; err == nil; i++ {
		err = x.put(rfs.RootInode, fmt.Sprint("kept", i), size)
	}
	if !errors.Is(err, rfs.ErrNoSpace) || len(x.trash()) > 0 {
		t.Errorf("a write fails with %v while the trash has %v", err, x.trash())
	}
}

// The purge spares the file that another client has read a second ago from its delegated directory. The trash keeps
// the others for its time.
func TestOldFilesArePurged(t *testing.T) { synctest.Test(t, testOldFilesArePurged) }

func testOldFilesArePurged(t *testing.T) {
	const older, keep = 5 * time.Minute, 30 * time.Second
	d := startDev(t, small)
	x, reader := newTenant(t, d), newTenant(t, d)
	dir, err := x.Mkdir(t.Context(), rfs.RootInode, "d", 0o755, 0, 0)
	x.ok(errors.Join(err, x.put(dir.Inode, "read", 100), x.put(dir.Inode, "unread", 100), x.root.SetTrash(t.Context(), keep)))
	_, err = x.cluster.Meta.SetAgeRule(t.Context(), &metapb.AgeRule{Account: uint64(rfs.RootInode), Older: int64(older)})
	x.ok(err)

	time.Sleep(older - 2*time.Second)
	for range 4 { // that gets the directory delegated
		_, _, err = reader.ReadDir(t.Context(), dir.Inode, 0, 0, true)
		x.ok(err)
	}
	a, err := reader.Lookup(t.Context(), dir.Inode, "read")
	x.ok(err)
	f, err := reader.Open(t.Context(), a.Inode, client.OpenRead)
	x.ok(err)
	_, err = f.ReadAt(t.Context(), make([]byte, 100), 0)
	x.ok(errors.Join(err, f.Close(t.Context())))
	if got := x.trash(); len(got) > 0 {
		t.Errorf("%v are purged too early", got)
	}

	time.Sleep(25 * time.Second)
	if got := x.trash(); !slices.Equal(got, []string{"d/unread"}) {
		t.Errorf("%v are purged", got)
	}
	if _, err := reader.Lookup(t.Context(), dir.Inode, "unread"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("the reader looks the purged file up: %v", err)
	}
	time.Sleep(keep + 10*time.Second)
	if got := x.trash(); len(got) > 0 {
		t.Errorf("the trash still has %v", got)
	}
}
