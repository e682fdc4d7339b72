package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

// slowCloses is a session whose closes take a second to reach the service.
type slowCloses struct{ *session.Client }

func (s slowCloses) CloseFile(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode, spec attr.CommitSpec) (attr.Attr, error) {
	time.Sleep(time.Second)
	return s.Client.CloseFile(ctx, ino, mode, spec)
}

// close(2) does not wait for the kernel's RELEASE. If the rename came first, a power cut could leave an empty file.
func TestARenameWaitsForTheReportOfAClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c, err := newCluster(t).Connect()
		metatest.OK(t, err)
		fs, err := client.New(ctx, client.Config{Meta: slowCloses{c.Meta}, Transport: c.Transport, Arena: c.Arena})
		metatest.OK(t, err)
		old, _, err := fs.Create(ctx, rfs.RootInode, "f", attr.CreateSpec{}, client.OpenWrite)
		metatest.OK(t, err)
		f, _, err := fs.Create(ctx, rfs.RootInode, "tmp", attr.CreateSpec{}, client.OpenWrite)
		metatest.OK(t, err)
		n, err := f.WriteAt(ctx, make([]byte, 5<<20), 0)
		metatest.OK(t, errors.Join(err, f.Flush(ctx), old.Close(ctx), fs.SyncDir(ctx, rfs.RootInode)))

		closed := make(chan error)
		go func() { closed <- f.Close(ctx) }()
		time.Sleep(time.Second / 2)
		checked := session.WithChecked(ctx, session.Checked{Inode: f.Inode(), New: old.Inode()})
		metatest.OK(t, fs.Rename(checked, rfs.RootInode, "tmp", rfs.RootInode, "f", 0))
		if a, err := c.Meta.GetattrLazy(ctx, f.Inode()); err != nil || a.Size != int64(n) {
			t.Errorf("after the rename the service knows of %d bytes: %v", a.Size, err)
		}
		metatest.OK(t, errors.Join(<-closed, fs.Close(ctx), c.Close()))
	})
}
