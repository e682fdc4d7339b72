package dircache_test

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

var plainFile = attr.MknodSpec{Mode: attr.TypeFile | 0o644}

// A jointDir is a directory that some clients change at the same time.
type jointDir struct {
	*cluster
	dir     rfs.InodeID
	clients []*Client
	asked   []*atomic.Int64
	made    int // files that each client has made
}

// crowded returns a directory that n clients have jointly.
func crowded(t *testing.T, n int) *jointDir {
	j := uncrowded(t, n)
	j.makeFiles(200)
	j.wantJoint(j.clients...)
	return j
}

// uncrowded is crowded before the clients have begun.
func uncrowded(t *testing.T, n int) *jointDir {
	j := &jointDir{cluster: began(t, testseed.Steps(1, 3), nil)}
	j.dir = j.tree()
	for range n {
		cl, asked := j.reader(attr.Events{})
		j.clients, j.asked = append(j.clients, cl), append(j.asked, asked)
	}
	return j
}

func fileOf(client, i int) string { return fmt.Sprint("c", client, ".", i) }

// inStep has all clients take steps at the same pace.
func (j *jointDir) inStep(steps int, do func(client, i int) error) {
	j.T.Helper()
	for i := range steps {
		var wg sync.WaitGroup
		for n := range j.clients {
			wg.Go(func() {
				if err := do(n, i); err != nil {
					j.T.Error(err)
				}
			})
		}
		wg.Wait()
		time.Sleep(time.Millisecond)
	}
}

// make makes a file as a kernel does: after a look-up.
func (j *jointDir) make(cl *Client, name string) (attr.Attr, error) {
	if a, err := cl.Lookup(j.T.Context(), j.dir, name); !errors.Is(err, rfs.ErrNotFound) {
		return a, errors.Join(err, rfs.ErrExist)
	}
	return cl.Mknod(j.T.Context(), j.dir, name, plainFile)
}

func (j *jointDir) makeFiles(each int) {
	j.T.Helper()
	j.inStep(each, func(n, i int) error {
		_, err := j.make(j.clients[n], fileOf(n, j.made+i))
		return err
	})
	j.made += each
}

func (j *jointDir) wantJoint(all ...*Client) {
	j.T.Helper()
	for i, cl := range all {
		if cl.names.Claims(j.dir) < 0 {
			j.T.Fatalf("client %d does not have the directory jointly", i)
		}
	}
}

func (j *jointDir) requests() (n int64) {
	for _, asked := range j.asked {
		n += asked.Load()
	}
	return n
}

// A new or removed name with a number costs a small part of a query and of a command.
func TestManyChangeOneDirectory(t *testing.T) { synctest.Test(t, testManyChangeOneDirectory) }

func testManyChangeOneDirectory(t *testing.T) {
	const each = 1000
	clients, removed := testseed.Steps(2, 4), testseed.Steps(200, each)
	j := crowded(t, clients)
	within := func(what string, files int, do func()) {
		commands, requests := j.proposals(), j.requests()
		do()
		if c, r := j.proposals()-commands, j.requests()-requests; c > uint64(files/8) || r > int64(files/4) {
			t.Errorf("%d files %s with %d commands and %d requests", files, what, c, r)
		}
	}
	within("made", clients*each, func() { j.makeFiles(each) })
	if n := j.clients[0].names.Claims(j.dir); n > each*2/3 {
		t.Errorf("a client keeps %d claims", n)
	}
	time.Sleep(time.Second)
	if j.clients[0].names.Has(j.dir) {
		t.Error("a client keeps the directory although it changes nothing")
	}
	within("removed", clients*removed, func() {
		j.inStep(removed, func(n, i int) error {
			name := fileOf((n+1)%clients, i)
			_, err := j.clients[n].Lookup(t.Context(), j.dir, name)
			if err == nil {
				_, err = j.clients[n].Unlink(t.Context(), j.dir, name)
			}
			return err
		})
	})
	want := lentFiles + 1 + clients*(j.made-removed)
	list, _, err := j.clients[0].Readdir(t.Context(), j.dir, 0, 0, false)
	if a := metatest.Must[attr.Attr](t)(j.clients[0].Getattr(t.Context(), j.dir)); err != nil || len(list) != want || a.Size != int64(want) {
		t.Errorf("%d entries, and a size of %d, want %d: %v", len(list), a.Size, want, err)
	}
}

// Clients that compute between their files keep the directory and their series.
func TestAJointDirectoryOutlastsPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := crowded(t, 2)
		for round := range 6 {
			time.Sleep(500 * time.Millisecond)
			if round > 1 {
				j.wantJoint(j.clients...)
			}
			j.makeFiles(10)
		}
		time.Sleep(4 * time.Second)
		if j.clients[0].names.Has(j.dir) {
			t.Error("a client keeps the directory although it changes nothing")
		}
	})
}

// Many clients that begin at the same moment soon have the directory jointly.
func TestACrowdSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := uncrowded(t, 16)
		j.makeFiles(20)
		j.wantJoint(j.clients...)
	})
}

// A name that follows no rule costs one query.
func TestUnnumberedNamesAreClaimedOneByOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := crowded(t, 2)
		before := j.requests()
		j.inStep(200, func(n, i int) error {
			_, err := j.make(j.clients[n], fmt.Sprint("tmp", i*i, "ab"[n:]))
			return err
		})
		if r := j.requests() - before; r > 400*5/4 {
			t.Errorf("400 files made with %d requests", r)
		}
	})
}

// A name that a client has claimed ahead is still free for another one, and one that is taken is not made again.
func TestAGuessTakesNoName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := crowded(t, 2)
		near, far := fileOf(0, j.made+5), fileOf(0, j.made+150)
		if _, known, _ := j.clients[0].names.LookupHere(j.dir, near); !known {
			t.Fatal("the name is not claimed ahead")
		}
		metatest.Must[attr.Attr](t)(j.make(j.clients[1], near))
		metatest.Must[attr.Attr](t)(j.make(j.clients[1], far))
		j.inStep(200, func(n, i int) error {
			name := fileOf(n, j.made+i)
			_, err := j.clients[n].Mknod(t.Context(), j.dir, name, plainFile)
			if name != near && name != far {
				return err
			} else if !errors.Is(err, rfs.ErrExist) {
				t.Errorf("%s was made again: %v", name, err)
			}
			return nil
		})
	})
}

// A kernel asks for the directory's attributes after each change. They follow the other clients without a request.
func TestAJointDirectoryIsCountedInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := crowded(t, 2)
		last := metatest.Must[attr.Attr](t)(j.clients[0].Getattr(t.Context(), j.dir))
		for range 700 {
			j.makeFiles(1)
			a, known := j.clients[0].names.GetattrHere(j.dir)
			if all := int64(lentFiles + 1 + 2*j.made); !known || a.Size <= last.Size || a.Size > all || a.Size < all-300 {
				t.Fatalf("%d names after %d, of %d; known: %v", a.Size, last.Size, all, known)
			}
			last = a
		}
	})
}

// A client removes the names of another before it has counted them. A kernel answers a negative size with EIO.
func TestAJointDirectoryHasNoNegativeCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := uncrowded(t, 2)
		ctx, maker, remover := t.Context(), j.clients[0], j.clients[1]
		parent := j.dir
		j.dir = metatest.Must[attr.Attr](t)(maker.Mknod(ctx, parent, "queue", attr.MknodSpec{Mode: attr.TypeDir | 0o755})).Inode
		for i := range 600 {
			name, spec, remove := fileOf(0, i), plainFile, remover.Unlink
			if i >= 300 {
				spec.Mode, remove = attr.TypeDir|0o755, remover.Rmdir
			}
			_, _ = maker.Lookup(ctx, j.dir, name) // it claims the name
			metatest.Must[attr.Attr](t)(maker.Mknod(ctx, j.dir, name, spec))
			metatest.Must[attr.Attr](t)(remover.Lookup(ctx, j.dir, name))
			metatest.Must[attr.Attr](t)(remove(ctx, j.dir, name))
			for _, a := range []attr.Attr{metatest.Must[attr.Attr](t)(remover.Getattr(ctx, j.dir)), metatest.Must[attr.Attr](t)(remover.Lookup(ctx, parent, "queue"))} {
				if a.Size < 0 || a.Nlink < 2 || a.Nlink > 600 {
					t.Fatalf("%d names and %d links after %d", a.Size, a.Nlink, i)
				}
			}
			time.Sleep(time.Millisecond)
		}
	})
}

// Of all clients that make a name, one succeeds.
func TestOneClaimWins(t *testing.T) { synctest.Test(t, testOneClaimWins) }

func testOneClaimWins(t *testing.T) {
	j := crowded(t, 3)
	for round := range testseed.Steps(3, 8) {
		var winners atomic.Int64
		j.inStep(1, func(n, _ int) error {
			_, err := j.make(j.clients[n], fmt.Sprint("lock", round))
			if err == nil {
				winners.Add(1)
			} else if !errors.Is(err, rfs.ErrExist) {
				return err
			}
			return nil
		})
		if winners.Load() != 1 {
			t.Errorf("%d clients have made the name in round %d", winners.Load(), round)
		}
		j.makeFiles(100)
	}
}

// A request takes the directory only from the client that has claimed its name or file, and sees that client's last
// change.
func TestAClaimIsRecalled(t *testing.T) { synctest.Test(t, testAClaimIsRecalled) }

func testAClaimIsRecalled(t *testing.T) {
	j := crowded(t, 4)
	ctx, guest := t.Context(), j.session(attr.Events{})
	metatest.Must[attr.Attr](t)(guest.Mknod(ctx, j.dir, "guest", plainFile))
	old := metatest.Must[attr.Attr](t)(guest.Lookup(ctx, j.dir, "f1"))
	metatest.Must[attr.OpenResult](t)(guest.Open(ctx, old.Inode, attr.OpenRead))
	j.wantJoint(j.clients...)

	made := metatest.Must[attr.Attr](t)(j.make(j.clients[0], "new"))
	if a, err := guest.Lookup(ctx, j.dir, "new"); err != nil || a.Inode != made.Inode {
		t.Errorf("another client finds %v, want %v: %v", a.Inode, made.Inode, err)
	}
	j.wantJoint(j.clients[1:]...)

	// The claim of the old name ends, and that of the new one has to cover the file.
	mover := j.clients[1]
	metatest.OK(t, mover.Rename(ctx, j.dir, "f1", j.dir, "moved", 0))
	for mode := range uint32(10) {
		j.makeFiles(70)
		metatest.OK(t, mover.Rename(ctx, j.dir, "moved", j.dir, "there", 0))
		metatest.OK(t, mover.Rename(ctx, j.dir, "there", j.dir, "moved", 0))
		metatest.Must[attr.Attr](t)(mover.Setattr(ctx, old.Inode, attr.SetAttr{Mode: new(mode)}))
	}
	if !mover.names.Waits(old.Inode) {
		t.Fatal("the service has heard of the last change at once")
	}
	if a, err := guest.Getattr(ctx, old.Inode); err != nil || a.Mode&attr.Permissions != 9 {
		t.Errorf("another client sees the mode %o, want 11: %v", a.Mode, err)
	}
	j.wantJoint(j.clients[2:]...)
}

// A listing has all names, although the others go on, and the directory has another mtime as soon as one more is made.
func TestAJointDirectoryIsListed(t *testing.T) { synctest.Test(t, testAJointDirectoryIsListed) }

func testAJointDirectoryIsListed(t *testing.T) {
	j := crowded(t, 3)
	for _, lister := range []*Client{j.session(attr.Events{}), j.clients[0]} {
		list, _, err := lister.Readdir(t.Context(), j.dir, 0, 0, false)
		if want := lentFiles + 1 + 3*j.made; err != nil || len(list) != want {
			t.Errorf("%d entries, want %d: %v", len(list), want, err)
		}
		before := metatest.Must[attr.Attr](t)(lister.Getattr(t.Context(), j.dir))
		j.makeFiles(1)
		if a := metatest.Must[attr.Attr](t)(lister.Getattr(t.Context(), j.dir)); a.Mtime == before.Mtime {
			t.Error("the directory has the mtime of the listing")
		}
		j.makeFiles(200)
		j.wantJoint(j.clients...)
	}
}

// A client that is left alone gets the directory for itself, and needs no queries any more.
func TestTheLastOneHasTheDirectoryAlone(t *testing.T) {
	synctest.Test(t, testTheLastOneHasTheDirectoryAlone)
}

func testTheLastOneHasTheDirectoryAlone(t *testing.T) {
	j := crowded(t, 2)
	j.clients = j.clients[:1]
	j.makeFiles(1200)
	before := j.requests()
	if j.makeFiles(500); j.requests()-before > 100 {
		t.Errorf("%d requests for 500 files", j.requests()-before)
	}
}

func TestASyncCoversTheNamesOfOtherClients(t *testing.T) {
	for _, makers := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			j := uncrowded(t, 2)
			maker, syncer := j.clients[0], j.clients[1]
			j.clients = j.clients[:makers]
			j.makeFiles(200)
			defer maker.DelayNames()()
			made := metatest.Must[attr.Attr](t)(j.make(maker, fileOf(0, j.made)))
			if !maker.names.Waits(made.Inode) {
				t.Fatal("the name was reported at once")
			}
			err := syncer.SettleOthers(t.Context(), j.dir)
			if synctest.Wait(); err != nil || maker.names.Waits(made.Inode) {
				t.Errorf("%d makers: the name is not reported: %v", makers, err)
			}
		})
	}
}
