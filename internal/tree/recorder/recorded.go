package recorder

import (
	"context"

	"rfs"
	"rfs/internal/tree/merkle"
	"rfs/raftmeta/metapb"
)

// A Record is the part of a file's Merkle tree that the metadata service has stored.
type Record struct {
	Size   int64        // the size of the whole file
	Root   merkle.Sum   // zero if no hash is recorded
	Leaves []merkle.Sum // the leaves of one span; empty for a file with at most fewLeaves
}

// Recorded returns the record of a file with one of its spans. It reads no byte of the file.
func Recorded(ctx context.Context, meta Meta, ino rfs.InodeID, span int) (r Record, _ error) {
	page, err := meta.AskSubtree(ctx, &metapb.SubtreeQuery{Dir: uint64(ino), Op: &metapb.SubtreeQuery_ListHashes{ListHashes: &metapb.ListHashes{Itself: true}}})
	if err != nil || len(page.GetHashed()) != 1 {
		return r, err
	}
	x := page.GetHashed()[0]
	if r.Size, r.Root = x.GetSize(), merkle.SumOf(x.GetSum()); !r.Root.Known() || r.Size <= fewLeaves*merkle.LeafSize {
		return r, nil
	}
	b, _, err := meta.Leaves(ctx, ino, span) // all spans have the stamp of the root
	_, r.Leaves = decodeLeaves(b)
	return r, err
}
