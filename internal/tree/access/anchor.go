package access

import (
	"context"
	"slices"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/paging"
	"rfs/internal/tree/recorder"
	"rfs/raftmeta/metapb"
)

// Service carries the requests about all that is below a directory to the metadata service.
type Service interface {
	AskSubtree(context.Context, *metapb.SubtreeQuery) (*metapb.SubtreeReply, error)
	ChangeSubtree(context.Context, *metapb.SubtreeCommand) (*metapb.SubtreeReply, error)
}

// PageBytes is the size of an answer of the Service. A mount asks for less.
const PageBytes = 256 << 10

// An Anchor is a file or directory of rfs. Its Service fills in the directory of each request: the anchor itself, or one
// above it. A path is a list of names from the anchor on. Several goroutines may call at once.
type Anchor interface {
	Service
	// Below returns the names that lead from the directory of the requests to the anchor.
	Below() [][]byte
	// HashLeaves hashes one span of some files in a directory. It returns the leaves of the first of them, at least one,
	// or else the error of the first. read is how many bytes were read for that.
	HashLeaves(ctx context.Context, dir []string, files []ToHash, span int) (all []control.Leaves, read int64, err error)
	// SealHash records the hash of a directory, or of a file with several spans, after those of all its parts.
	SealHash(ctx context.Context, at []string) error
	// Stamp sets Inode and Seen.Stamp of up to attr.MaxHashed files, as recorder.Recorder.Stamp does. It does nothing
	// through a mount, which trusts no leaves of a user.
	Stamp(ctx context.Context, dir []string, files []ToHash) error
	// AwaitClosed returns when the hashes of files in the anchor, which the caller has closed, can be recorded.
	AwaitClosed(ctx context.Context, names []string) error
	Close()
}

// ToHash names a file for an Anchor. The other fields spare reads, and may be zero.
type ToHash struct {
	Name  string        // empty for the anchor itself
	Like  rfs.InodeID   // as in recorder.Span; the same for all files of a call
	Seen  recorder.Seen // counts only while the name has Inode
	Inode rfs.InodeID
}

// OpenAnchor returns the anchor at a location, and follows a symbolic link at its end. An anchor in a cluster hashes with
// the reader. The anchor is nil for a local path where no mount records hashes: it is on another file system or in a
// snapshot, the mount or the cluster is older, or the mount cannot tell who asks.
func (l Location) OpenAnchor(ctx context.Context, reader *merkle.Reader) (_ Anchor, records bool, _ error) {
	if l.Cluster != nil {
		return l.openDirect(ctx, reader)
	}
	if at, err := (&control.Client{Answered: func() {}}).Open(l.Path, true); err == nil {
		p := ThroughMount(at, 0)
		if _, err := HashOf(ctx, p, nil); err == nil {
			return p, true, nil
		}
		p.Close()
	}
	return nil, false, nil // if the path is at fault, the kernel says so again
}

// HashOf returns the entry at a path, with its hash if that is recorded.
func HashOf(ctx context.Context, p Anchor, at []string) (*metapb.Hashed, error) {
	page, err := askHashes(ctx, p, at, &metapb.ListHashes{Itself: true})
	if err != nil {
		return nil, err
	} else if len(page.GetHashed()) != 1 { // an older service ignores the question
		return nil, rfs.ErrUnsupported
	}
	return page.GetHashed()[0], nil
}

// HashesIn lists the entries of a directory, as HashOf returns them.
func HashesIn(ctx context.Context, p Anchor, dir []string) *paging.Cursor[*metapb.Hashed] {
	return paging.Hashes(func(op *metapb.ListHashes) (*metapb.SubtreeReply, error) { return askHashes(ctx, p, dir, op) })
}

func askHashes(ctx context.Context, p Anchor, at []string, op *metapb.ListHashes) (*metapb.SubtreeReply, error) {
	op.Below = slices.Clone(p.Below())
	for _, name := range at {
		op.Below = append(op.Below, []byte(name))
	}
	return p.AskSubtree(ctx, &metapb.SubtreeQuery{Bytes: PageBytes, Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
}
