package control

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/permit"
	"rfs/internal/tree/recorder"
	"rfs/raftmeta/attr"
)

// The client walks a tree, and the mount reads, hashes and records its files and directories, a bounded part at a time (package recorder).

var (
	hashLeaves = define("hash-leaves", (*visit).hashLeaves)
	hashSeal   = define("hash-seal", (*visit).hashSeal)
)

type leavesArgs struct {
	Names [][]byte // of files in the place; an empty one: the place itself
	Span  int
	Like  rfs.InodeID // as in recorder.Span
}

type leavesPage struct {
	Files []fileLeaves // of the first names
	Read  int64
}

type fileLeaves struct {
	Size int64
	Sums []byte
}

func (v *visit) hashLeaves(args leavesArgs) (p leavesPage, err error) {
	if args.Span < 0 || args.Span >= merkle.Spans(attr.MaxFileSize) || attr.IsSnapshot(v.at.Inode) {
		return p, rfs.ErrInvalid
	}
	var files []recorder.Span
	room := merkle.SpanLeaves
	for _, name := range args.Names[:min(len(args.Names), attr.MaxHashed)] {
		a, err := v.readableFile(name)
		if err != nil && len(files) == 0 {
			return p, err
		}
		_, _, leaves := merkle.Span(a.Size, args.Span)
		if room -= max(leaves, 2); room < 0 || err != nil { // a file takes as much of the answer as two leaves
			break
		}
		files = append(files, recorder.Span{Inode: a.Inode, Size: a.Size, Like: args.Like})
	}
	leave, err := v.enterBulk()
	if err != nil {
		return p, err
	}
	defer leave()
	if p.Read, err = v.hashes.Leaves(v.ctx, files, args.Span); err != nil {
		return p, err
	}
	for i, f := range files {
		switch {
		case errors.Is(f.Err, merkle.ErrChanged) && i == 0:
			return p, unix.EAGAIN
		case f.Err != nil && i == 0:
			return p, f.Err
		case f.Err != nil:
			return p, nil // the next request begins with it
		}
		x := fileLeaves{Size: f.Size}
		for _, sum := range f.Sums {
			x.Sums = append(x.Sums, sum[:]...)
		}
		p.Files = append(p.Files, x)
	}
	return p, nil
}

// readableFile returns a regular file in the place, or without a name the place itself, if the caller may read it.
func (v *visit) readableFile(name []byte) (a attr.Attr, err error) {
	if a = v.at; len(name) > 0 {
		if a, err = v.walk([][]byte{name}); err != nil {
			return a, err
		}
	}
	if !a.IsRegular() {
		return a, unix.EAGAIN // it was one when it was listed
	}
	return a, v.may(&a, permit.Read)
}

func (v *visit) hashSeal(struct{}) (none struct{}, err error) {
	if attr.IsSnapshot(v.at.Inode) {
		return none, rfs.ErrInvalid
	}
	if err := v.may(&v.at, permit.Read); err != nil {
		return none, err
	}
	leave, err := v.enterBulk()
	if err != nil {
		return none, err
	}
	defer leave()
	return none, v.hashes.Seal(v.ctx, v.at.Inode)
}

// Leaves is the leaves of one span of a file.
type Leaves struct {
	Size int64 // of the file
	Sums []merkle.Sum
}

// Within returns the place to which names lead from p. It is open for as long as p is, and is not closed itself.
func (p *Handle) Within(names []string) *Handle {
	in := &Handle{client: p.client, fd: p.fd, below: slices.Clone(p.below)}
	for _, name := range names {
		in.below = append(in.below, []byte(name))
	}
	return in
}

// HashLeaves has the mount hash one span of files in the place. An empty name stands for the place itself. It returns the leaves of the first of them,
// at least one, or else the error of the first. read is how many bytes the mount has read. like is as in recorder.Span.
func (p *Handle) HashLeaves(names []string, span int, like rfs.InodeID) (all []Leaves, read int64, err error) {
	args, room := leavesArgs{Span: span, Like: like}, 6<<10 // the way to the place needs the rest of the message
	for _, name := range names[:min(len(names), attr.MaxHashed)] {
		if room -= len(name) + 4; room < 0 {
			break
		}
		args.Names = append(args.Names, []byte(name))
	}
	page, err := hashLeaves.ask(p, args)
	switch {
	case errors.Is(err, unix.EAGAIN):
		return nil, 0, merkle.ErrChanged
	case err != nil:
		return nil, 0, err
	case len(page.Files) == 0 || len(page.Files) > len(names):
		return nil, 0, fmt.Errorf("the mount has hashed %d of %d files", len(page.Files), len(names))
	}
	for _, f := range page.Files {
		x := Leaves{Size: f.Size}
		for sum := range slices.Chunk(f.Sums, len(merkle.Sum{})) {
			x.Sums = append(x.Sums, merkle.SumOf(sum))
		}
		all = append(all, x)
	}
	return all, page.Read, nil
}

// SealHash has the mount record the hash of the place, a directory or a file with several spans, if those of all its parts are recorded.
func (p *Handle) SealHash() error {
	_, err := hashSeal.ask(p, struct{}{})
	return err
}
