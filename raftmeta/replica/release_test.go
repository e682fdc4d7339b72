package replica

import (
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
)

// A client dies with more open and locked files than one command releases. Another has all its locks at once, even the
// one that it waits for, and opens all the files. In the end no replica has anything left of the dead client.
func TestADeadClientHadManyFiles(t *testing.T) { synctest.Test(t, testADeadClientHadManyFiles) }

func testADeadClientHadManyFiles(t *testing.T) {
	c := began(t, 3, nil)
	c.sync = true
	a, b := c.session(attr.Events{}), c.session(attr.Events{})
	lock := attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}
	var files []rfs.InodeID
	for i := range 2*state.ReleaseStep + 10 {
		o := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, fmt.Sprint("f", i), attr.CreateSpec{Mode: 0o644, Open: attr.OpenRead}))
		files = append(files, o.Attr.Inode)
		metatest.OK(t, a.Lock(c.Ctx(), o.Attr.Inode, lock, false))
	}
	waits := make(chan error, 1)
	go func() { waits <- b.Lock(c.Ctx(), files[0], lock, true) }()
	r := c.Replicas[c.Leader()].R
	c.Eventually("a wait", func() bool { return r.st.Summary().Waits == 1 })
	r.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(a.Session())}, Expired: true}}})
	for _, ino := range files[1:] {
		metatest.OK(t, b.Lock(c.Ctx(), ino, lock, false))
	}
	metatest.OK(t, <-waits)
	for _, ino := range files {
		metatest.Must[attr.OpenResult](t)(b.Open(c.Ctx(), ino, attr.OpenWrite))
	}
	for _, s := range c.Replicas {
		c.Eventually("nothing left", func() bool { return len(s.R.st.Leftovers(1)) == 0 })
	}
}
