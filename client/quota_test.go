package client_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// limited makes a directory with a quota.
func limited(t *testing.T, d *node.DevCluster, fs *client.FS, name string, limit attr.Quota) (dir rfs.InodeID, set func(attr.Quota), used func() attr.Quota) {
	t.Helper()
	a, err := fs.Mkdir(t.Context(), rfs.RootInode, name, 0o755, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	set = func(q attr.Quota) {
		t.Helper()
		if err := c.Meta.SetQuota(t.Context(), a.Inode, q); err != nil {
			t.Fatal(err)
		}
	}
	set(limit)
	return a.Inode, set, func() attr.Quota {
		t.Helper()
		u, err := c.Meta.Usage(t.Context(), a.Inode)
		if err != nil {
			t.Fatal(err)
		}
		return u.Used
	}
}

func TestWritesEndAtTheQuota(t *testing.T) { synctest.Test(t, testWritesEndAtTheQuota) }

func testWritesEndAtTheQuota(t *testing.T) {
	d := newCluster(t)
	fs := newClient(t, d)
	const mib = 1 << 20
	dir, set, used := limited(t, d, fs, "quota", attr.Quota{Bytes: 10 * mib, Files: 100})
	f, g := createFile(t, fs, "/quota/f"), createFile(t, fs, "/quota/g")
	for i := range 10 {
		writeAt(t, f, make([]byte, mib), int64(i)*mib)
	}
	full := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, rfs.ErrQuota) {
			t.Errorf("%s at the limit: %v", what, err)
		}
	}
	_, err := f.WriteAt(t.Context(), []byte("x"), 10*mib)
	full("a write past the end", err)
	_, err = g.WriteAt(t.Context(), []byte("x"), 0)
	full("a write to another file", err)
	_, _, err = g.Append(t.Context(), []byte("x"))
	full("an append", err)
	full("a longer size", g.Truncate(t.Context(), 1))
	full("fallocate", g.Allocate(t.Context(), 0, 0, 1))
	writeAt(t, f, make([]byte, mib), 5*mib) // no growth
	mustSync(t, f)
	if u := used(); u != (attr.Quota{Bytes: 10 * mib, Files: 3}) {
		t.Errorf("used: %+v", u)
	}
	if _, a, err := fs.StatfsAt(t.Context(), f.Inode()); err != nil || a == nil || a.Dir != dir || a.Used.Bytes != 10*mib {
		t.Errorf("statfs: %+v, %v", a, err)
	}

	if err := f.Truncate(t.Context(), 4*mib); err != nil {
		t.Fatal(err)
	}
	writeAt(t, g, make([]byte, 6*mib), 0)
	_, err = g.WriteAt(t.Context(), []byte("x"), 6*mib)
	full("a write after a truncation", err)
	set(attr.Quota{Bytes: 11 * mib})
	writeAt(t, g, make([]byte, mib), 6*mib)
	_, err = g.WriteAt(t.Context(), []byte("x"), 7*mib)
	full("a write at the new limit", err)
}

// Two clients write until both are refused. What they wrote is all there, and the limit is passed by little.
func TestTwoClientsRaceForTheLastBytes(t *testing.T) {
	synctest.Test(t, testTwoClientsRaceForTheLastBytes)
}

func testTwoClientsRaceForTheLastBytes(t *testing.T) {
	d := startCluster(t, node.DevOptions{Dir: t.TempDir(), Unit: rfs.DefaultUnit, Cell: rfs.DefaultCell}) // for 100 MB
	a, b := newClient(t, d), newClient(t, d)
	const limit = 96 << 20
	_, _, used := limited(t, d, a, "race", attr.Quota{Bytes: limit})
	var wg sync.WaitGroup
	var sizes [2]int64
	for i, fs := range []*client.FS{a, b} {
		f := createFile(t, fs, fmt.Sprint("/race/", i))
		wg.Go(func() {
			p := make([]byte, 1<<20)
			for {
				n, err := f.WriteAt(t.Context(), p, sizes[i])
				sizes[i] += int64(n)
				if err != nil {
					if !errors.Is(err, rfs.ErrQuota) {
						t.Errorf("client %d after %d bytes: %v", i, sizes[i], err)
					}
					break
				}
			}
			if err := f.Sync(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if sum := sizes[0] + sizes[1]; sum < limit || sum > limit+2*attr.Slack.Bytes || used().Bytes != sum {
		t.Errorf("%v bytes are written, %d counted; the limit is %d", sizes, used().Bytes, limit)
	}
}

func TestFilesEndAtTheQuota(t *testing.T) { synctest.Test(t, testFilesEndAtTheQuota) }

func testFilesEndAtTheQuota(t *testing.T) {
	d := newCluster(t)
	fs := newClient(t, d)
	dir, _, used := limited(t, d, fs, "files", attr.Quota{Files: 50})
	made := 0
	var err error
	for ; err == nil && made < 200; made++ {
		_, err = fs.Mkdir(t.Context(), dir, fmt.Sprint("d", made), 0o755, 0, 0)
	}
	if made--; !errors.Is(err, rfs.ErrQuota) || made != 49 || used().Files != 50 {
		t.Errorf("%d directories are made, %d counted: %v", made, used().Files, err)
	}
	if _, err := fs.Rmdir(t.Context(), dir, "d0"); err != nil {
		t.Fatal(err)
	}
	if _, err := fs.Mkdir(t.Context(), dir, "again", 0o755, 0, 0); err != nil {
		t.Error(err)
	}
}

// The bytes that a client had not reported when it died count when they are found.
func TestUnreportedBytesOfTheDeadCount(t *testing.T) {
	synctest.Test(t, testUnreportedBytesOfTheDeadCount)
}

func testUnreportedBytesOfTheDeadCount(t *testing.T) {
	d := newCluster(t)
	fs := newClient(t, d)
	_, _, used := limited(t, d, fs, "dead", attr.Quota{Bytes: 100 << 20})
	victim, g := mortal(t, d)
	f, err := victim.CreatePath(t.Context(), "/dead/f", attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	const n = 8 * unit
	writeAt(t, f, make([]byte, n), 0)
	if err := f.Flush(t.Context()); err != nil { // to the targets: the service does not hear of it
		t.Fatal(err)
	}
	g.left.Store(0)
	_, _ = f.WriteAt(t.Context(), make([]byte, 4*unit), 0)
	g.waitDead(t)
	h, err := fs.OpenPath(t.Context(), "/dead/f", client.OpenRead) // waits for the size
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close(t.Context())
	if u := used(); u.Bytes != n {
		t.Errorf("used: %+v, want %d bytes", u, n)
	}
}

// The quotas of a user and of a group hold wherever the files are. A file that gets another owner counts for that.
func TestQuotasOfUsersAndGroups(t *testing.T) { synctest.Test(t, testQuotasOfUsersAndGroups) }

func testQuotasOfUsersAndGroups(t *testing.T) {
	d := newCluster(t)
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	const mib, uid, gid, other = 1 << 20, 4711, 4712, 4713
	for account, limit := range map[rfs.InodeID]attr.Quota{attr.UserAccount(uid): {Bytes: 10 * mib, Files: 40}, attr.GroupAccount(gid): {Bytes: 4 * mib}, attr.UserAccount(other): {Bytes: mib}} {
		if err := c.Meta.SetQuota(t.Context(), account, limit); err != nil {
			t.Fatal(err)
		}
	}
	usage := func(account rfs.InodeID) attr.Account {
		t.Helper()
		a, err := c.Meta.Usage(t.Context(), account)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	for usage(attr.UserAccount(uid)).Counting { // until the leader has counted the root
		time.Sleep(10 * time.Millisecond)
	}
	fs := newClient(t, d)
	create := func(name string, gid uint32) *client.File {
		t.Helper()
		f, err := fs.CreatePath(t.Context(), name, attr.CreateSpec{Mode: 0o644, UID: uid, GID: gid}, client.OpenRead|client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close(t.Context()) })
		return f
	}
	full := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, rfs.ErrQuota) {
			t.Errorf("%s: %v", what, err)
		}
	}
	f, g := create("/f", 1), create("/g", gid)
	writeAt(t, g, make([]byte, 4*mib), 0)
	_, err = g.WriteAt(t.Context(), []byte("x"), 4*mib)
	full("a write at the limit of the group", err)
	writeAt(t, f, make([]byte, 6*mib), 0)
	_, err = f.WriteAt(t.Context(), []byte("x"), 6*mib)
	full("a write at the limit of the user", err)
	mustSync(t, f)
	_, err = fs.Setattr(t.Context(), f.Inode(), attr.SetAttr{UID: new(uint32(other))})
	full("a new owner without room", err)
	if _, err := fs.Setattr(t.Context(), f.Inode(), attr.SetAttr{UID: new(uint32(0))}); err != nil {
		t.Error(err)
	}
	writeAt(t, f, make([]byte, mib), 6*mib)
	mustSync(t, f)
	if u, root := usage(attr.UserAccount(uid)).Used, usage(attr.UserAccount(0)).Used; u != (attr.Quota{Bytes: 4 * mib, Files: 1}) || root.Bytes != 7*mib {
		t.Errorf("used: %+v, by root %+v", u, root)
	}
	made := 0
	for ; err == nil || made == 0; made++ {
		_, err = fs.Mkdir(t.Context(), rfs.RootInode, fmt.Sprint("d", made), 0o755, uid, gid)
	}
	if full("a directory too many", err); made != 40 {
		t.Errorf("%d directories beside a file, the quota is 40 files", made-1)
	}
}

// WindowFor that clients have reserved and do not use is little beside the limit.
func TestIdleWritersLeaveTheQuotaToOthers(t *testing.T) {
	synctest.Test(t, testIdleWritersLeaveTheQuotaToOthers)
}

func testIdleWritersLeaveTheQuotaToOthers(t *testing.T) {
	d := newCluster(t)
	fs := newClient(t, d)
	const limit = 100 << 30
	limited(t, d, fs, "idle", attr.Quota{Bytes: limit})
	for i := range 20 {
		f := createFile(t, newClient(t, d), fmt.Sprint("/idle/", i))
		if err := f.Truncate(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
	}
	f := createFile(t, fs, "/idle/big")
	for size := int64(0); size < limit-20; size += limit / 10 {
		if err := f.Truncate(t.Context(), min(size+limit/10, limit-20)); err != nil {
			t.Fatalf("after %d of %d bytes: %v", size, int64(limit), err)
		}
	}
}

// One client truncates a file that another writes. What it cut off is free once, not also for the writer that knew the
// old size.
func TestWritersHearOfCutOffRoom(t *testing.T) { synctest.Test(t, testWritersHearOfCutOffRoom) }

func testWritersHearOfCutOffRoom(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	const limit = 10 << 30
	_, _, used := limited(t, d, a, "cut", attr.Quota{Bytes: limit})
	f := createFile(t, a, "/cut/f")
	g, err := b.OpenPath(t.Context(), "/cut/f", client.OpenRead|client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close(t.Context())
	writeAt(t, g, []byte("x"), limit-1)
	if err := f.Truncate(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	other := createFile(t, a, "/cut/other")
	if err := other.Truncate(t.Context(), limit); err != nil {
		t.Fatal(err)
	}
	if _, err := g.WriteAt(t.Context(), []byte("x"), limit-1); !errors.Is(err, rfs.ErrQuota) {
		t.Errorf("a write up to the old size: %v", err)
	}
	if n := used().Bytes; n > limit+2*attr.Slack.Bytes {
		t.Errorf("%d bytes are used, the limit is %d", n, int64(limit))
	}
}

// A write under way has asked for no room, since it lies within the old size. Nobody finishes a truncation of the file
// before that write has ended.
func TestCutOffRoomWaitsForAWriteUnderWay(t *testing.T) {
	synctest.Test(t, testCutOffRoomWaitsForAWriteUnderWay)
}

func testCutOffRoomWaitsForAWriteUnderWay(t *testing.T) {
	d := newCluster(t)
	a := newClient(t, d)
	const limit = 10 << 30
	limited(t, d, a, "cut", attr.Quota{Bytes: limit})
	f, other := createFile(t, a, "/cut/f"), createFile(t, newClient(t, d), "/cut/other")
	writeAt(t, f, []byte("x"), limit-1)
	l := &lateAnswers{hold: make(chan struct{}), taken: make(chan struct{}, 100)}
	slow := openFile(t, newClientWith(t, d, client.Config{Transport: &tap{call: l.call}, NoCache: true}), f.Inode())
	third := openFile(t, newClient(t, d), f.Inode())
	ended := make(chan error, 3)
	go func() {
		_, err := slow.WriteAt(t.Context(), []byte("y"), limit-1)
		ended <- err
	}()
	awaitBefore(t, l.taken, ended)
	go func() { ended <- f.Truncate(t.Context(), 0) }()
	time.Sleep(100 * time.Millisecond)
	go func() { // it finishes the truncation before it writes
		_, err := third.WriteAt(t.Context(), []byte("z"), 0)
		ended <- err
	}()
	time.Sleep(100 * time.Millisecond)
	if err := other.Truncate(t.Context(), limit/2); !errors.Is(err, rfs.ErrQuota) {
		t.Errorf("another file grows into the room of the write: %v", err)
	}
	close(l.hold)
	for range cap(ended) {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

// Writes that are under way at once make the file as long as the last of them, and not by the sum of their distances
// from its end.
func TestWritesAtOnceShareTheirRoom(t *testing.T) { synctest.Test(t, testWritesAtOnceShareTheirRoom) }

func testWritesAtOnceShareTheirRoom(t *testing.T) {
	d := newCluster(t)
	fs := newClient(t, d)
	const limit, writes = 10 << 20, 16
	limited(t, d, fs, "quota", attr.Quota{Bytes: limit, Files: 100})
	f := createFile(t, fs, "/quota/f")
	var all sync.WaitGroup
	for i := range int64(writes) {
		all.Go(func() {
			if _, err := f.WriteAt(t.Context(), []byte("x"), limit/2-i); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if _, err := f.WriteAt(t.Context(), []byte("x"), limit); !errors.Is(err, rfs.ErrQuota) {
		t.Errorf("a write past the limit: %v", err)
	}
}
