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

// Service sends requests about a whole subtree to the metadata service.
type Service interface {
	AskSubtree(context.Context, *metapb.SubtreeQuery) (*metapb.SubtreeReply, error)
	ChangeSubtree(context.Context, *metapb.SubtreeCommand) (*metapb.SubtreeReply, error)
}

// PageBytes is the page size requested from the Service. A mount requests smaller pages.
const PageBytes = 256 << 10

// An Anchor is an open file or directory of rfs, from which requests about hashes and subtrees start. Its Service
// addresses each request to a directory: the anchor itself, or an ancestor (see Below). Paths are lists of names
// relative to the anchor. An Anchor is safe for concurrent use.
type Anchor interface {
	Service
	// Below returns the names that lead from the directory of the requests to the anchor.
	Below() [][]byte
	// HashLeaves hashes one span of each of the files in a directory. It may stop early, but returns either the
	// leaves of at least the first file, or that file's error. read is the number of bytes that it had to read.
	HashLeaves(ctx context.Context, dir []string, files []ToHash, span int) (all []control.Leaves, read int64, err error)
	// SealHash records the hash of a directory, or of a file with several spans. The hashes of all its parts must be
	// recorded already.
	SealHash(ctx context.Context, at []string) error
	// Stamp sets Inode and Seen.Stamp of up to attr.MaxHashed files, as recorder.Recorder.Stamp does. Through a mount
	// it does nothing, because a mount does not accept leaves that a user has computed.
	Stamp(ctx context.Context, dir []string, files []ToHash) error
	// AwaitClosed waits until the caller's close of the named files has taken effect, so that their hashes can be
	// recorded.
	AwaitClosed(ctx context.Context, names []string) error
	Close()
}

// ToHash names a file that an Anchor should hash. All fields but Name are optional hints that avoid reads.
type ToHash struct {
	Name  string        // empty for the anchor itself
	Like  rfs.InodeID   // as in recorder.Span; the same for all files of a call
	Seen  recorder.Seen // valid only if the name still refers to Inode
	Inode rfs.InodeID
}

// OpenAnchor opens the anchor at a location, and follows a final symbolic link. An anchor in a cluster computes
// hashes with reader. For a local path, the anchor is nil if no mount can record hashes there: the path is on another
// file system or in a snapshot, the mount or the cluster is too old, or the mount cannot identify the caller.
func OpenAnchor(ctx context.Context, l Location, reader *merkle.Reader) (_ Anchor, records bool, _ error) {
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
	return nil, false, nil // a bad path fails again when the caller opens it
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
