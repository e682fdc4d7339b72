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

// To hash a tree, the command walks it. The mount reads the files, hashes them and has the hashes recorded, a bounded
// part in each request.

// LeavesArgs names the files of which one span is to be hashed.
type LeavesArgs struct {
	Names [][]byte // files in the handle's directory; an empty name means the handle's own path
	Span  int
	Like  rfs.InodeID // as in recorder.Span
}

// A LeavesPage has the hashes of as many of the files as fit into one answer.
type LeavesPage struct {
	Files []FileLeaves // in the order of the names
	Read  int64
}

// FileLeaves is Leaves as an answer carries it, with the sums concatenated.
type FileLeaves struct {
	Size int64
	Sums []byte
}

// Leaves holds the leaf hashes of one span of a file.
type Leaves struct {
	Size int64 // the size of the whole file
	Sums []merkle.Sum
}

// HashLeaves has the mount hash one span of each named file in the handle's directory. An empty name means the
// handle's own path. The result covers a prefix of names, with at least one file unless the first file fails. read is
// how many bytes the mount has read. like is as in recorder.Span.
func (h *Handle) HashLeaves(names []string, span int, like rfs.InodeID) (all []Leaves, read int64, err error) {
	args, bytesLeft := LeavesArgs{Span: span, Like: like}, 6<<10 // leave room in the request for Message.Below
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

// SealHash tells the mount to record the hash of the handle's path, provided that the hashes of all its parts are
// recorded. The path is a directory, or a file with several spans.
func (h *Handle) SealHash() error {
	_, err := HashSealRequest.ask(h, struct{}{})
	return err
}

// AwaitClosed waits, for a few seconds at most, until the hashes of files in the handle's directory can be recorded.
// Staging needs this for files that it has just closed: the kernel tells the mount of a close only after close(2) has
// returned, and no hash is recorded before the metadata service knows of it.
func (h *Handle) AwaitClosed(names []string) error {
	var args [][]byte
	for _, name := range names {
		args = append(args, []byte(name))
	}
	_, err := AwaitClosedRequest.ask(h, args)
	return err
}
