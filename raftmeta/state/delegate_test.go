package state

import (
	"slices"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// A session that dies leaves nothing of the files that it never reported, on the targets neither.
func TestNumbersOfTheDead(t *testing.T) {
	for _, died := range []bool{false, true} {
		f := newFS(t)
		f.run("mkdir d")
		dir := f.ino("d")
		rep := f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: dir, Numbers: 8}}}), wire.StatusOK)
		first := uint64(rep.GetOffset())
		create := func(name string, ino uint64) *metapb.Command {
			return &metapb.Command{Time: 1, Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: []byte(name), Made: &metapb.Made{Inode: ino}}}}
		}
		rep = f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Batch{Batch: &metapb.Batch{Commands: []*metapb.Command{
			create("a", first), create("b", first+2), create("twice", first+2), create("back", first+1), create("foreign", 3), create("beyond", first+8),
		}}}}), wire.StatusOK)
		for i, want := range []wire.Status{0, 0, wire.StatusInvalid, wire.StatusInvalid, wire.StatusInvalid, wire.StatusInvalid} {
			f.want(rep.GetBatch()[i], want)
		}
		f.check()
		if f.s.queue.length != 0 {
			t.Errorf("numbers that were refused are to be deleted: %d", f.s.queue.length)
		}
		f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: died}}})
		var want []rfs.InodeID
		for n := uint64(3); died && n < 8; n++ {
			want = append(want, rfs.InodeID(first+n))
		}
		for _, ino := range want { // the session may have written packs, too
			want = append(want, attr.PackOf(ino))
		}
		var got []rfs.InodeID
		queue, _, err := f.s.Queued(0, 100)
		metatest.OK(t, err)
		for _, p := range queue {
			got = append(got, p.Inode)
		}
		if !slices.Equal(got, want) || f.s.queue.length > 2 {
			t.Errorf("died %v: %v are to be deleted, want %v", died, got, want)
		}
		f.check()
	}
}

// A session dies between two reports that have files of one pack. The pack has the number of a file that was never
// reported, and stays.
func TestAPackOfTheDeadKeepsItsReportedFiles(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	dir := f.ino("d")
	first := uint64(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: dir, Numbers: 8}}}).GetOffset())
	pack := attr.PackOf(rfs.InodeID(first + 1))
	create := &metapb.Create{Parent: dir, Name: []byte("a"), Made: &metapb.Made{Inode: first}, Commit: &metapb.Commit{Size: 10, Place: &metapb.Place{Pack: uint64(pack)}}}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: create}}), wire.StatusOK)
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: true}}})
	queued := func(id rfs.InodeID) bool {
		queue, _, err := f.s.Queued(0, 100)
		metatest.OK(t, err)
		return slices.ContainsFunc(queue, func(p Purge) bool { return p.Inode == id })
	}
	if queued(pack) || !queued(pack+1) {
		t.Errorf("to be deleted: the pack with a file %v, the next number %v", queued(pack), queued(pack+1))
	}
	f.id = f.session()
	if f.run("unlink d/a"); !queued(pack) {
		t.Error("the pack is empty, and not to be deleted")
	}
}

// Requests of other sessions for a delegated directory, or for its files, are not carried out.
func TestDelegated(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	f.run("mkdir d/sub")
	f.run("touch d/f")
	f.run("mkdir e")
	f.run("touch e/g")
	dir, sub, file, e := f.ino("d"), f.ino("d/sub"), f.ino("d/f"), f.ino("e")
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: dir}}}), wire.StatusOK)
	other := f.session()
	f.want(f.do(other, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: dir}}}), wire.StatusWouldBlock)
	mode, n := uint32(0o600), []byte("n")
	for what, cmd := range map[string]*metapb.Command{
		"create":       {Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: n}}},
		"tmpfile":      {Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Open: 1}}},
		"mkdir":        {Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: dir, Name: n, Mode: attr.TypeDir}}},
		"link out":     {Op: &metapb.Command_Link{Link: &metapb.Link{Inode: file, Parent: e, Name: n}}},
		"unlink":       {Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: dir, Name: []byte("f")}}},
		"rmdir of it":  {Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: uint64(rfs.RootInode), Name: []byte("d"), Dir: true}}},
		"rename of it": {Op: &metapb.Command_Rename{Rename: &metapb.Rename{Parent: uint64(rfs.RootInode), Name: []byte("d"), NewParent: e, NewName: n}}},
		"rename into":  {Op: &metapb.Command_Rename{Rename: &metapb.Rename{Parent: e, Name: []byte("g"), NewParent: dir, NewName: n}}},
		"open":         {Op: &metapb.Command_Open{Open: &metapb.Open{Inode: file, Mode: 1}}},
		"chmod":        {Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: file, Mode: &mode}}},
		"chmod of it":  {Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: dir, Mode: &mode}}},
		"setxattr":     {Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Inode: file, Name: n}}},
	} {
		if rep := f.do(other, cmd); rep.GetDelegated() != dir || rep.GetStatus() != 0 {
			t.Errorf("%s: %v", what, rep)
		}
	}
	for what, q := range map[string]*metapb.Query{
		"lookup":  {Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: dir, Name: n}}},
		"readdir": {Op: &metapb.Query_Readdir{Readdir: &metapb.Readdir{Inode: dir}}},
		"getattr": {Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: file}}},
	} {
		if rep := f.query(q); rep.GetDelegated() != dir {
			t.Errorf("%s: %v", what, rep)
		}
	}
	// The delegation does not cover directories below. The attributes of the directory itself count as old.
	f.want(f.do(other, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: sub, Name: n}}}), wire.StatusOK)
	if a := f.want(f.stat("d"), wire.StatusOK).GetAttr(); !a.GetWriters() {
		t.Errorf("the attributes of a delegated directory pass for new: %v", a)
	}
	f.check()
}

// An answer that was read from the disk while a writer closed its file has the size that the writer left.
func TestAnswersAreRenewed(t *testing.T) {
	f := newFS(t)
	f.run("touch f")
	ino := f.ino("f")
	list := &metapb.Query{Op: &metapb.Query_Readdir{Readdir: &metapb.Readdir{Inode: uint64(rfs.RootInode), Plus: true}}}
	one, all := f.stat("f"), f.query(list)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: ino, Size: 7}}}), wire.StatusOK)
	f.s.renew(one)
	f.s.renew(all)
	if one.GetAttr().GetSize() != 7 || all.GetEntries()[0].GetAttr().GetSize() != 7 {
		t.Errorf("%v\n%v", one, all)
	}
}
