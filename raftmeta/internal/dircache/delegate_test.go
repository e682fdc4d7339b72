package dircache_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metatest"
)

// firstNeed is the number of changes after which a session first asks for a directory (grant.ForChanges).
const firstNeed = 2

// delegated returns a client that has the names of a new directory.
func (c *cluster) delegated() (*Client, rfs.InodeID) {
	c.T.Helper()
	cl := c.session(attr.Events{})
	dir := metatest.Must[attr.Attr](c.T)(cl.Mkdir(c.Ctx(), rfs.RootInode, fmt.Sprint("of ", cl.Session()), 0o755, 0, 0)).Inode
	for i := range firstNeed {
		metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), dir, fmt.Sprint("first", i), attr.MknodSpec{Mode: attr.TypeFile}))
	}
	if !cl.names.Has(dir) {
		c.T.Fatal("the directory is not delegated")
	}
	return cl, dir
}

// A session that works alone in a directory does not ask for each file. Another session that looks there sees all
// changes that have returned.
func TestDelegation(t *testing.T) { synctest.Test(t, testDelegation) }

func testDelegation(t *testing.T) {
	c := began(t, 3, nil)
	a, dir := c.delegated()
	before := c.proposals()
	const files = 1000
	for i := range files {
		metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), dir, fmt.Sprint("f", i), attr.CreateSpec{Mode: 0o644, Excl: true, Open: attr.OpenWrite}))
		if i%2 == 0 {
			metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, fmt.Sprint("f", i)))
		}
	}
	if _, err := a.Lookup(c.Ctx(), dir, "f0"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("lookup of what was removed: %v", err)
	}
	sub := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, "sub", 0o755, 0, 0)).Inode
	metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), sub, "f", attr.MknodSpec{Mode: attr.TypeFile}))
	if _, err := a.Rmdir(c.Ctx(), dir, "sub"); !errors.Is(err, rfs.ErrNotEmpty) {
		t.Errorf("rmdir of a directory with a file: %v", err)
	}
	metatest.OK(t, a.Rename(c.Ctx(), sub, "f", dir, "moved", 0))
	metatest.Must[attr.Attr](t)(a.Rmdir(c.Ctx(), dir, "sub"))
	metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, "moved"))
	b := c.session(attr.Events{})
	if n := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), dir)).Size; n != files/2+firstNeed {
		t.Errorf("the directory has %d entries", n)
	}
	if !a.names.Has(dir) {
		t.Error("to be asked for attributes cost the delegation")
	}
	metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), dir, fmt.Sprint("f", files-1)))
	if a.names.Has(dir) {
		t.Error("it is still delegated after another session looked into it")
	}
	if n := c.proposals() - before; n > files/10 {
		t.Errorf("%d commands for %d files", n, files)
	}
	metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "again", attr.MknodSpec{Mode: attr.TypeFile}))
	metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), dir, "again"))
}

// A session asks for single names of a directory that is too large to be listed.
func TestALargeDirectory(t *testing.T) { synctest.Test(t, testALargeDirectory) }

func testALargeDirectory(t *testing.T) {
	c := began(t, 1, nil)
	b, dir := c.delegated()
	for i := range dircache.MaxListed {
		metatest.Must[attr.Attr](t)(b.Mknod(c.Ctx(), dir, fmt.Sprint("f", i), attr.MknodSpec{Mode: attr.TypeFIFO}))
	}
	a := c.session(attr.Events{})
	metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, "f0"))
	before := c.proposals()
	for i := range dircache.MaxListed {
		metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, fmt.Sprint("g", i), attr.MknodSpec{Mode: attr.TypeFIFO}))
		metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, fmt.Sprint("f", i)))
	}
	if _, err := a.Mknod(c.Ctx(), dir, "first0", attr.MknodSpec{Mode: attr.TypeFIFO}); !errors.Is(err, rfs.ErrExist) {
		t.Errorf("made what was there: %v", err)
	}
	if n := c.proposals() - before; n > dircache.MaxListed/2 {
		t.Errorf("%d commands for %d changes", n, 2*dircache.MaxListed)
	}
	if n := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), dir)).Size; n != dircache.MaxListed+firstNeed {
		t.Errorf("the directory has %d entries", n)
	}
}

// Without the service a session goes on until its backlog is full. Then it waits, and nothing is lost.
func TestTheServiceIsAwayMeanwhile(t *testing.T) { synctest.Test(t, testTheServiceIsAwayMeanwhile) }

func testTheServiceIsAwayMeanwhile(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	c.Stop(0)
	const files = dircache.MaxBacklog + 100
	made := make(chan error, 1)
	begun := make(chan struct{})
	ctx := c.Ctx()
	go func() {
		for i := range files {
			if _, err := a.Mknod(ctx, dir, fmt.Sprint("f", i), attr.MknodSpec{Mode: attr.TypeFIFO}); err != nil {
				made <- err
				return
			}
			if i == 0 {
				close(begun)
			}
		}
		made <- nil
	}()
	<-begun
	c.Start(0, false)
	metatest.OK(t, <-made)
	b := c.session(attr.Events{})
	if n := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), dir)).Size; n != files+firstNeed {
		t.Errorf("%d entries, want %d", n, files+firstNeed)
	}
}

const treeNames = 7

// A session's own idea of its changes is the same as their effect in the state.
func TestWhatIsDoneHereIsDoneThere(t *testing.T) {
	for version := placement.Version1; version <= placement.Newest; version++ {
		simnet.Run(t, fmt.Sprint("version ", version), func(t *testing.T) { testWhatIsDoneHereIsDoneThere(t, version) })
	}
}

func testWhatIsDoneHereIsDoneThere(t *testing.T, version placement.Version) {
	rnd := metatest.Seeded(t)
	c := newCluster(t, 1, nil)
	c.Found(founder{c.client(), version})
	a, top := c.delegated()
	dirs, files := []rfs.InodeID{top}, []rfs.InodeID{}
	b := c.session(attr.Events{})
	for round := range testseed.Steps(4, 20) {
		for range 150 {
			someChange(c.Ctx(), a, rnd, &dirs, &files)
		}
		here, there := map[string]attr.Attr{}, map[string]attr.Attr{}
		tree(t, c.Ctx(), a, top, "", here)
		tree(t, c.Ctx(), b, top, "", there) // recalls all
		for name, x := range there {
			x.Plain = x.Plain && here[name].Plain    // else the session asks for extended attributes
			x.Overwritable = here[name].Overwritable // only the session with the delegation is told
			there[name] = x
		}
		if !maps.EqualFunc(here, there, func(x, y attr.Attr) bool { return reflect.DeepEqual(x, y) }) {
			for name := range there {
				if !reflect.DeepEqual(here[name], there[name]) {
					t.Errorf("round %d: %s is\n%+v there, and here\n%+v", round, name, there[name], here[name])
				}
			}
			t.Fatalf("%d names here, %d there", len(here), len(there))
		}
	}
	if err := a.Settle(c.Ctx(), top); err != nil {
		t.Error(err)
	}
}

// someChange changes something. Most of it is possible.
func someChange(ctx context.Context, a *Client, rnd *rand.Rand, dirs, files *[]rfs.InodeID) {
	pick := func(list []rfs.InodeID) rfs.InodeID {
		if len(list) == 0 {
			return rfs.RootInode
		}
		return list[rnd.IntN(len(list))]
	}
	name := func() string { return fmt.Sprint("n", rnd.IntN(treeNames)) }
	d := pick(*dirs)
	mode, uid := uint32(rnd.IntN(0o10000)), uint32(rnd.IntN(5))
	switch rnd.IntN(16) {
	case 0, 1, 2, 3:
		open := attr.OpenMode(rnd.IntN(4))
		o, err := a.Create(ctx, d, name(), attr.CreateSpec{Mode: mode, UID: uid, Excl: rnd.IntN(2) == 0, Open: open})
		if err != nil {
			return
		}
		*files = append(*files, o.Attr.Inode)
		if open != 0 {
			closeSome(ctx, a, rnd, o.Attr.Inode, open)
		}
	case 4, 5:
		if at, err := a.Mkdir(ctx, d, name(), mode, uid, 7); err == nil {
			*dirs = append(*dirs, at.Inode)
		}
	case 6:
		_, _ = a.Symlink(ctx, d, name(), "target", uid, 0)
	case 7, 8:
		_, _ = a.Unlink(ctx, d, name())
	case 9:
		_, _ = a.Rmdir(ctx, d, name())
	case 10, 11:
		_, _ = a.RenameHold(ctx, d, name(), pick(*dirs), name(), []attr.RenameFlags{0, 0, attr.RenameNoReplace, attr.RenameExchange}[rnd.IntN(4)])
	case 12:
		_, _ = a.Link(ctx, pick((*files)[max(len(*files)-1-rnd.IntN(40), 0):]), d, name())
	case 13:
		size := rnd.Int64N(100)
		_, _ = a.Setattr(ctx, pick(*files), attr.SetAttr{Size: &size, Mode: &mode})
	case 14:
		at := time.Now().UnixNano()
		_, _ = a.Setattr(ctx, pick(slices.Concat(*dirs, *files)), attr.SetAttr{Mode: &mode, UID: &uid, Mtime: &at})
	default:
		f, mode := pick(*files), attr.OpenMode(1+rnd.IntN(3))
		if _, err := a.Open(ctx, f, mode); err == nil {
			closeSome(ctx, a, rnd, f, mode)
		}
	}
}

func closeSome(ctx context.Context, a *Client, rnd *rand.Rand, f rfs.InodeID, mode attr.OpenMode) {
	if rnd.IntN(2) == 0 || mode&attr.OpenWrite == 0 { // only writers report sizes
		a.Release(f, mode)
	} else {
		_, _ = a.CloseFile(ctx, f, mode, attr.CommitSpec{Size: rnd.Int64N(100), Mtime: time.Now().UnixNano()})
	}
}

// tree notes the attributes of all that is in a directory, by path.
func tree(t *testing.T, ctx context.Context, cl *Client, dir rfs.InodeID, path string, all map[string]attr.Attr) {
	t.Helper()
	for i := range treeNames {
		at, err := cl.Lookup(ctx, dir, fmt.Sprint("n", i))
		if errors.Is(err, rfs.ErrNotFound) {
			continue
		}
		metatest.OK(t, err)
		if at.IsDir() { // a lookup of a directory may lack the changes of the client that it is delegated to
			at = metatest.Must[attr.Attr](t)(cl.Getattr(ctx, at.Inode))
		}
		at.Change, at.Shrunk, at.Content, at.Writers = 0, 0, 0, false // only the service knows Raft's indexes
		name := fmt.Sprint(path, "/n", i)
		all[name] = at
		if at.IsDir() {
			tree(t, ctx, cl, at.Inode, name, all)
		}
	}
}

// With SyncNames, no change waits in the backlog.
func TestSyncNames(t *testing.T) { synctest.Test(t, testSyncNames) }

func testSyncNames(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	a := c.session(attr.Events{})
	for i := range 20 {
		before := c.proposals()
		metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), rfs.RootInode, fmt.Sprint("f", i), attr.MknodSpec{Mode: attr.TypeFile}))
		if c.proposals() == before {
			t.Fatal("it returned before the service knew")
		}
	}
}

// cp -p sets the mode of each copy by an ACL, and removes the default ACL of each directory. That takes no command.
func TestAnACLThatIsAMode(t *testing.T) { synctest.Test(t, testAnACLThatIsAMode) }

func testAnACLThatIsAMode(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	acl := attr.ACL{{Tag: attr.ACLUserObj, Perm: 7}, {Tag: attr.ACLGroupObj, Perm: 5}, {Tag: attr.ACLOther}}.Encode()
	before := c.proposals()
	for i := range lentFiles {
		sub := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), dir, fmt.Sprint("d", i), 0o1700, 0, 0)).Inode
		metatest.OK(t, errors.Join(a.Setxattr(c.Ctx(), sub, attr.ACLAccess, acl, 0), a.Removexattr(c.Ctx(), sub, attr.ACLDefault)))
	}
	if n := c.proposals() - before; n >= lentFiles {
		t.Errorf("%d commands for %d directories", n, lentFiles)
	}
	b := c.session(attr.Events{})
	sub := metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), dir, "d7")).Inode
	if at := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), sub)); at.Mode != attr.TypeDir|0o1750 || at.ACL {
		t.Errorf("mode %o, with an ACL: %v", at.Mode, at.ACL)
	}
}
