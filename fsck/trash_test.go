package fsck

import (
	"encoding/binary"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// Files in the trash that no path reaches are found, and can be read after the repair.
func TestUnreachableTrash(t *testing.T) { synctest.Test(t, testUnreachableTrash) }

func testUnreachableTrash(t *testing.T) {
	c, ctx, must := startCluster(t, t.TempDir()), t.Context(), metatest.Must[attr.Attr](t)
	root := &subtree.Scope{Service: c.Admin().Meta, Dir: rfs.RootInode, IsDir: true}
	metatest.OK(t, root.SetTrash(ctx, time.Hour))
	fs, end := c.connect()
	group := must(fs.Mkdir(ctx, rfs.RootInode, "group", 0o755, 0, 0)).Inode
	project := must(fs.Mkdir(ctx, group, "project", 0o755, 0, 0)).Inode
	c.write(fs, "/group/project/f", 200_000)
	c.write(fs, "/single", 100)
	must(fs.Unlink(ctx, project, "f"))
	must(fs.Rmdir(ctx, group, "project"))
	must(fs.Rmdir(ctx, rfs.RootInode, "group"))
	single := must(fs.Unlink(ctx, rfs.RootInode, "single")).Inode
	end()
	wantFound := func(repair bool, want ...string) *Result {
		t.Helper()
		left, res := c.check(repair)
		if !slices.Equal(left, want) {
			t.Fatalf("found %+v, want %q", res.Findings, want)
		}
		return res
	}
	wantFound(false)

	c.damageNames(func(s store) {
		ghostsIn := func(dir rfs.InodeID) []byte { return binary.BigEndian.AppendUint64([]byte("AT"), uint64(dir)) }
		metatest.OK(t, s.db.DeleteRange(ghostsIn(rfs.RootInode), ghostsIn(rfs.RootInode+1), pebble.Sync))
		s.dropInode(group)
	})
	if f := wantFound(false, "no-name", "unreachable", "wrong-count").Findings[0]; f.Inode != group || f.Names != 2 || f.Have != 200_000 {
		t.Errorf("found %+v", f)
	}
	wantFound(true)
	wantFound(false)

	var ghosts []subtree.Hit
	metatest.OK(t, root.Scan(ctx, &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}}, func(rep *metapb.SubtreeReply) error {
		for path, f := range rep.Paths() {
			ghosts = append(ghosts, subtree.Hit{Path: path, Found: f})
		}
		return nil
	}))
	metatest.OK(t, root.Restore(ctx, ghosts, func(_ subtree.Hit, st wire.Status) { metatest.OK(t, st.Err()) }))
	fs, end = c.connect()
	defer end()
	c.read(fs, "/lost+found/#"+group.String()+"/project/f", "/group/project/f", 200_000)
	c.read(fs, "/lost+found/#"+single.String(), "/single", 100)
}
