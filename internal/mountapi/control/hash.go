package control

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/merkle"
	"rfs/raftmeta/attr"
)

// The client walks a tree, and the mount reads, hashes and records its files and directories, a bounded part at a time (package recorder).

type LeavesArgs struct {
	Names [][]byte // of files in the place; an empty one: the place itself
	Span  int
	Like  rfs.InodeID // as in recorder.Span
}

type LeavesPage struct {
	Files []FileLeaves // of the first names
	Read  int64
}

type FileLeaves struct {
	Size int64
	Sums []byte
}

// Leaves is the leaves of one span of a file.
type Leaves struct {
	Size int64 // of the file
	Sums []merkle.Sum
}

// HashLeaves has the mount hash one span of files in the place. An empty name stands for the place itself. It returns the leaves of the first of them,
// at least one, or else the error of the first. read is how many bytes the mount has read. like is as in recorder.Span.
func (h *Handle) HashLeaves(names []string, span int, like rfs.InodeID) (all []Leaves, read int64, err error) {
	args, bytesLeft := LeavesArgs{Span: span, Like: like}, 6<<10 // the way to the place needs the rest of the message
	for _, name := range names[:min(len(names), attr.MaxHashed)] {
		if bytesLeft -= len(name) + 4; bytesLeft < 0 {
			break
		}
		args.Names = append(args.Names, []byte(name))
	}
	page, err := HashLeavesRequest.ask(h, args)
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
func (h *Handle) SealHash() error {
	_, err := HashSealRequest.ask(h, struct{}{})
	return err
}

// AwaitClosed returns when the hashes of files in the place can be recorded, or after some seconds.
func (h *Handle) AwaitClosed(names []string) error {
	var args [][]byte
	for _, name := range names {
		args = append(args, []byte(name))
	}
	_, err := AwaitClosedRequest.ask(h, args)
	return err
}
