package session

import (
	"context"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
)

// These methods let a mount and package client work with cached names and unreported changes. Package dircache
// explains them.

// Settle returns when the metadata service has durably stored all changes that this client made to an inode and, for a
// directory, to its names. Other clients see the changes earlier, as soon as they look.
func (c *Client) Settle(ctx context.Context, ino rfs.InodeID) error {
	return c.For(ino).backlog.Flush(ctx, ino)
}

// SettleOthers returns when the service has the changes that other clients have made to the names of a directory.
func (c *Client) SettleOthers(ctx context.Context, dir rfs.InodeID) error {
	c, err := c.in(ctx, dir)
	if err == nil && !attr.IsSnapshot(dir) {
		err = c.names.SettleOthers(ctx, dir)
	}
	return inode("sync", dir, err)
}

// Precede waits until the service has the client's earlier changes, so that a file's next bytes cannot survive a crash
// without them. It need not wait for a file whose creation is unreported, because that is queued behind those changes.
func (c *Client) Precede(ctx context.Context, ino rfs.InodeID) error {
	if c = c.For(ino); !c.isNext(ctx) && !c.backlog.IsQueued(ino) {
		if err := c.afterOthers(ctx); err != nil {
			return err
		}
	}
	return c.backlog.Precede(ctx, ino)
}

// Unreported returns the directories and files whose changes in the last session may not have reached the service. The
// list is complete only between CloseSession and the next OpenSession.
func (c *Client) Unreported() (all []rfs.InodeID) {
	for _, g := range c.groups.all() {
		all = append(all, g.backlog.Lost()...)
	}
	return all
}

// DelayNames delays the reporting of changes until the caller calls end. A report is still sent when somebody needs
// it, after 1 s, or at 2 048 changes.
func (c *Client) DelayNames() (end func()) { return c.backlog.DelayNames() }

// HoldName delays reporting a new file to the service until PackFiles or ReleaseName. The session must have created
// the file, and have it open for writing exactly once. HoldName returns false if the file may already have been
// reported.
func (c *Client) HoldName(ino rfs.InodeID) bool { return c.For(ino).backlog.HoldName(ino) }

// ReleaseName undoes HoldName.
func (c *Client) ReleaseName(ino rfs.InodeID) { c.For(ino).backlog.ReleaseName(ino) }

// BeginPack notes that the client is about to write a pack, so that the service deletes the pack if no file ends up in
// it. The argument is the last file in the pack. BeginPack returns false if HoldName no longer applies to that file.
func (c *Client) BeginPack(last rfs.InodeID) bool { return c.For(last).backlog.BeginPack(last) }

// A PackedFile is one file in a pack, for PackFiles: its Inode, a Spec that has the Place, and Settled, which says
// that the file was not written since its attributes were last changed. With Open, the file is not closed.
type PackedFile = dircache.PackedFile

// PackFiles closes files after HoldName, once their bytes are in packs or, from cluster version 7 on, in their own
// objects. It returns the files that it has closed. The others have changed meanwhile. All must be in one Raft
// group.
func (c *Client) PackFiles(files []PackedFile) map[rfs.InodeID]bool {
	if len(files) > 0 {
		c = c.For(files[0].Inode)
	}
	return c.names.Editor.PackFiles(files, c.commitOf)
}

// Reopened notes that a program has opened a new file for writing again, without asking the service. From then on
// Precede waits for this file too, because other changes may be queued behind its creation.
func (c *Client) Reopened(ino rfs.InodeID) { c.For(ino).backlog.Reopened(ino) }

// Overwrite empties and opens a file without asking the service. The change is reported later, like the creation of a
// file. Overwrite returns the file's new object, whose number also identifies its pack, or 0 if the file must be
// opened through the service.
func (c *Client) Overwrite(ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, rfs.InodeID) {
	return c.OverwriteFor(context.Background(), ino, mode)
}

// OverwriteFor is Overwrite for the user of a context. It does not wait, and is meant for rfs's own client.
func (c *Client) OverwriteFor(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, rfs.InodeID) {
	if c = c.For(ino); !c.isNext(ctx) {
		return attr.OpenResult{}, 0
	}
	res, object := c.names.Editor.Overwrite(ino, mode)
	if object != 0 {
		_ = c.used(ctx, nil)
	}
	return res, object
}

// Empty is Overwrite for a file that the session has open for writing. No write or commit may be under way. stripes is
// attr.CommitSpec.Stripes for the old object. Empty returns false if the file has to be truncated through the service.
func (c *Client) Empty(ino rfs.InodeID, stripes uint32) (attr.Attr, bool) {
	return c.EmptyFor(context.Background(), ino, stripes)
}

// EmptyFor is Empty for the user of a context. It does not wait, and is meant for rfs's own client.
func (c *Client) EmptyFor(ctx context.Context, ino rfs.InodeID, stripes uint32) (attr.Attr, bool) {
	if c = c.For(ino); !c.isNext(ctx) {
		return attr.Attr{}, false
	}
	a, ok := c.names.Editor.Empty(ino, stripes)
	if ok {
		_ = c.used(ctx, nil)
	}
	return a, ok
}

// PrepareOverwrite asks the service for what Overwrite lacks, and reports whether another try is worthwhile.
func (c *Client) PrepareOverwrite(ctx context.Context, ino rfs.InodeID) bool {
	c = c.For(ino)
	waits := !c.isNext(ctx)
	return c.afterOthers(ctx) == nil && (c.names.PrepareOverwrite(ctx, ino) || waits)
}

// AwaitOverwrite returns when the service knows of a file's last Overwrite or Empty.
func (c *Client) AwaitOverwrite(ctx context.Context, ino rfs.InodeID) error {
	return c.For(ino).backlog.AwaitOverwrite(ctx, ino)
}

// KeepName returns how long the kernel may cache the answer to a Lookup: the name and its attributes or, if a is nil,
// a negative entry. Other sessions cannot change them meanwhile. All changes of this session must pass through that
// kernel.
func (c *Client) KeepName(dir rfs.InodeID, name string, a *attr.Attr) time.Duration {
	switch {
	case isList(dir) || isSnapshotsDir(name):
		return 0
	case attr.IsSnapshot(dir):
		return snapshotTime
	case a != nil && a.Outer != 0:
		return c.For(dir).keepBorder(dir, name, a)
	}
	return c.For(dir).names.Kernel.KeepName(dir, name, a)
}

// KeepAttr is KeepName for the answer to a Getattr. A directory's attributes are cached only if the directory itself
// is delegated, and only briefly.
func (c *Client) KeepAttr(a *attr.Attr) time.Duration {
	if attr.IsSnapshot(a.Inode) && !isList(a.Inode) {
		return snapshotTime
	}
	return c.For(a.Inode).names.Kernel.KeepAttr(a)
}

// LookupKept combines Lookup and KeepName for an entry of a listing. It never asks the service: the time is 0 if the
// client does not know the name.
func (c *Client) LookupKept(dir rfs.InodeID, name string) (attr.Attr, time.Duration) {
	return c.For(dir).names.Kernel.LookupKept(dir, name)
}

// KeepNew lets the kernel cache the attributes, but not the name, of a file that it has just created and opened. The
// timeout is attr.KernelTime. The caller must call closed when the kernel has closed the file, after which the kernel
// needs a Lookup to reach it. If closed is nil, the kernel may cache nothing.
func (c *Client) KeepNew(a *attr.Attr) (closed func()) { return c.For(a.Inode).names.Kernel.KeepNew(a) }
