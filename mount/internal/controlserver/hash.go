package controlserver

import (
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/permit"
	"rfs/internal/tree/recorder"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// hashLeaves hashes one span of as many of the named files as fit into an answer, and has the hashes recorded.
func (c *call) hashLeaves(args control.LeavesArgs) (p control.LeavesPage, err error) {
	if args.Span < 0 || args.Span >= merkle.Spans(attr.MaxFileSize) || attr.IsSnapshot(c.subject.Inode) {
		return p, rfs.ErrInvalid
	}
	var files []recorder.Span
	leavesLeft := merkle.SpanLeaves
	for _, name := range args.Names[:min(len(args.Names), attr.MaxHashed)] {
		a, err := c.readableFile(name)
		if err != nil && len(files) == 0 {
			return p, err
		}
		_, _, leaves := merkle.Span(a.Size, args.Span)
		if leavesLeft -= max(leaves, 2); leavesLeft < 0 || err != nil { // each file costs at least two leaves
			break
		}
		files = append(files, recorder.Span{Inode: a.Inode, Size: a.Size, Like: args.Like})
	}
	release, err := c.acquireBulk()
	if err != nil {
		return p, err
	}
	defer release()
	if p.Read, err = c.hashes.Leaves(c.ctx, files, args.Span); err != nil {
		return p, err
	}
	for i, f := range files {
		switch {
		case errors.Is(f.Err, merkle.ErrChanged) && i == 0:
			return p, unix.EAGAIN
		case errors.Is(f.Err, rfs.ErrCorrupt) && i == 0: // EIO would say that the whole mount fails
			return p, unix.EBADMSG
		case f.Err != nil && i == 0:
			return p, f.Err
		case f.Err != nil:
			return p, nil // the next request starts with this file
		}
		x := control.FileLeaves{Size: f.Size}
		for _, sum := range f.Sums {
			x.Sums = append(x.Sums, sum[:]...)
		}
		p.Files = append(p.Files, x)
	}
	return p, nil
}

// readableFile looks up a regular file in the subject, and checks that the caller may read it. An empty name means the
// subject itself.
func (c *call) readableFile(name []byte) (a attr.Attr, err error) {
	if a = c.subject; len(name) > 0 {
		if a, err = c.walk([][]byte{name}); err != nil {
			return a, err
		}
	}
	if !a.IsRegular() {
		return a, unix.EAGAIN // the file was replaced after the caller had listed it
	}
	return a, c.may(&a, permit.Read)
}

// hashSeal records the subject's hash, if the hashes of all its parts are recorded.
func (c *call) hashSeal(struct{}) (none struct{}, err error) {
	if attr.IsSnapshot(c.subject.Inode) {
		return none, rfs.ErrInvalid
	}
	if err := c.may(&c.subject, permit.Read); err != nil {
		return none, err
	}
	release, err := c.acquireBulk()
	if err != nil {
		return none, err
	}
	defer release()
	return none, c.hashes.Seal(c.ctx, c.subject.Inode)
}

// closeTime bounds the wait of awaitClosed, because another program may keep a file open.
const closeTime = 5 * time.Second

// awaitClosed waits until the metadata service knows that the named files are closed. See control.Handle.AwaitClosed.
func (c *call) awaitClosed(names [][]byte) (none struct{}, _ error) {
	if len(names) > attr.MaxHashed || attr.IsSnapshot(c.subject.Inode) {
		return none, rfs.ErrInvalid
	}
	op := &metapb.StampHashes{}
	for _, name := range names {
		a, err := c.readableFile(name)
		if err != nil {
			return none, err
		}
		op.Inodes = append(op.Inodes, uint64(a.Inode))
	}
	c.startWaiting()
	for wait := time.Millisecond; ; wait *= 2 {
		all, err := c.meta.StampHashes(c.ctx, op)
		if err != nil || !slices.ContainsFunc(all, func(x *metapb.Response) bool { return x.GetOffset() == 0 }) || 2*wait > closeTime || !pause.For(c.ctx, wait) {
			return none, err
		}
	}
}
