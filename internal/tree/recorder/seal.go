package recorder

import (
	"context"

	"rfs"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// mostEntries is the most entries that a directory can have for its hash to be recorded. They are sorted in memory, at
// about 130 bytes each.
const mostEntries = 1 << 21

// Seal records the hash of a directory or a multi-span file, provided that the hashes of all its parts are recorded.
func (r *Recorder) Seal(ctx context.Context, ino rfs.InodeID) error {
	answers, err := r.meta.StampHashes(ctx, &metapb.StampHashes{Inodes: []uint64{uint64(ino)}})
	if err != nil || len(answers) == 0 || answers[0].GetOffset() == 0 {
		return unlessFull(err)
	}
	rec, of := &metapb.Recorded{Inode: uint64(ino), Stamp: uint64(answers[0].GetOffset())}, r.ofSpans
	a := attr.FromPB(answers[0].GetAttr())
	if a.IsDir() {
		of = r.ofEntries
	}
	sum, err := of(ctx, &a, rec)
	if rec.Sum = sum[:]; err != nil || !sum.Known() {
		return err
	}
	return r.record(ctx, rec)
}

// ofSpans returns the hash of a file, or zero if a span is not recorded under the stamp.
func (r *Recorder) ofSpans(ctx context.Context, a *attr.Attr, rec *metapb.Recorded) (none merkle.Sum, _ error) {
	var roots []merkle.Sum
	for span := range merkle.Spans(a.Size) {
		b, stamp, err := r.meta.Leaves(ctx, a.Inode, span)
		_, sums := decodeLeaves(b)
		if _, _, leaves := merkle.Span(a.Size, span); err != nil || stamp != rec.GetStamp() || len(sums) != leaves {
			return none, err
		}
		roots = append(roots, merkle.Root(sums))
	}
	return merkle.Root(roots), nil
}

// ofEntries returns the hash of a directory, and sets rec.Readers and rec.Attrs. It returns zero if the directory is
// too large, or if an entry has no hash or can change unnoticed: through another hard link, or in another Raft group.
func (r *Recorder) ofEntries(ctx context.Context, a *attr.Attr, rec *metapb.Recorded) (none merkle.Sum, _ error) {
	if a.Size > mostEntries {
		return none, nil
	}
	select {
	case r.lists <- struct{}{}:
		defer func() { <-r.lists }()
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
	var d Directory
	for x, err := range paging.Hashes(func(op *metapb.ListHashes) (*metapb.SubtreeReply, error) {
		return r.meta.AskSubtree(ctx, &metapb.SubtreeQuery{Dir: uint64(a.Inode), Bytes: 256 << 10, Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
	}).All() {
		if err != nil {
			return none, err
		}
		e := EntryOf(x)
		if !e.Sum.Known() || x.GetLinked() || x.GetBorder() || len(d.entries) > mostEntries {
			return none, nil
		}
		d.Add(&e)
		rec.Readers = attr.CommonReaders(rec.GetReaders(), x.GetReaders())
	}
	sum, attrs := d.Sums()
	rec.Attrs = attrs[:]
	return sum, nil
}
