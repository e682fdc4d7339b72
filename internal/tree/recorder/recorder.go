// Package recorder computes the hashes of files and directories in a mount, and has the metadata service record them.
// No process of a user does that, so that all who read a hash can trust it.
//
//	Leaves    stamp -> SYNC -> read and hash what has changed -> record the span, and the root of a one-span file
//	Seal      stamp -> the recorded spans of a file, or hashes of a directory's entries -> record the root
//
// A hash counts if its stamp still holds when it arrives (raftmeta/state/hashes.go). The recorder keeps nothing
// between two calls, and checks no permissions.
package recorder

import (
	"context"
	"encoding/binary"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/merkle"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Meta is the metadata service, as session.Client has it.
type Meta interface {
	AskSubtree(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error)
	StampHashes(ctx context.Context, op *metapb.StampHashes) ([]*metapb.Response, error)
	RecordHashes(ctx context.Context, op *metapb.RecordHashes) error
	Leaves(ctx context.Context, ino rfs.InodeID, span int) (leaves []byte, stamp uint64, err error)
}

// A Recorder belongs to one mount. Its methods may be called from any goroutine.
type Recorder struct {
	// Reader may be replaced before the first call.
	Reader *merkle.Reader

	files *resume.FS
	meta  Meta
	lists chan struct{} // bounds how many calls hold the entries of a directory
}

const (
	// mostJobs bounds the leaves on which a mount works at once. Each takes 1 MiB.
	mostJobs = 32
	// fewLeaves is the most leaves of a file that is hashed whole again after a change.
	fewLeaves = 8
	// leafBytes is the size of a recorded leaf: its mark (client.File.LeafMarks) and its hash.
	leafBytes = 8 + len(merkle.Sum{})
)

// New returns the recorder of a mount.
func New(files *resume.FS, meta Meta) *Recorder {
	return &Recorder{merkle.NewReader(min(4*runtime.GOMAXPROCS(0), mostJobs)), files, meta, make(chan struct{}, 4)}
}

// A Span is the leaves of one span of a file.
type Span struct {
	Inode rfs.InodeID
	Size  int64 // of the file
	// Like is a file of which this one may be a clone, or 0. Its recorded leaves count where the two still share
	// their stripes.
	Like rfs.InodeID
	// Seen has the leaves of the file, if this process has read or written all its bytes. They count while the file
	// has their stamp.
	Seen Seen
	// Leaves fills in:
	Sums []merkle.Sum
	Err  error

	stamp uint64 // 0: the hashes cannot be recorded
}

// Seen is all leaves of a file, and the stamp under which the file has them.
type Seen struct {
	Leaves []merkle.Sum
	Stamp  uint64
}

// Stamp makes up to attr.MaxHashed files durable, and sets the stamps of their Seen. It comes before the caller reads
// them, or after it has written files that nobody else knows.
func (r *Recorder) Stamp(ctx context.Context, files []Span) error {
	spans := 0
	for _, f := range files {
		spans = max(spans, merkle.Spans(f.Size))
	}
	steady, err := r.stampFiles(ctx, files)
	for span := 0; span < spans && err == nil; span++ {
		err = r.files.SyncSpans(ctx, steady, span)
	}
	for i := 0; i < len(files) && err == nil; i++ {
		files[i].Seen.Stamp = files[i].stamp
	}
	return err
}

// Leaves hashes the same span of up to attr.MaxHashed regular files, and returns how many bytes it has read for that.
func (r *Recorder) Leaves(ctx context.Context, files []Span, span int) (int64, error) {
	steady, err := r.stampFiles(ctx, files)
	if err == nil && slices.ContainsFunc(files, func(f Span) bool { return !f.isSeen() }) {
		err = r.files.SyncSpans(ctx, steady, span)
	}
	if err != nil {
		return 0, err
	}
	all, read := r.hashAll(ctx, files, span)
	if all = slices.DeleteFunc(all, func(x *metapb.Recorded) bool { return x.GetStamp() == 0 }); len(all) == 0 {
		return read, nil
	}
	return read, r.record(ctx, all...)
}

// Read is Leaves for files of which nothing can be recorded.
func (r *Recorder) Read(ctx context.Context, files []Span, span int) int64 {
	_, read := r.hashAll(ctx, files, span)
	return read
}

func (r *Recorder) hashAll(ctx context.Context, files []Span, span int) ([]*metapb.Recorded, int64) {
	var read atomic.Int64
	all := make([]*metapb.Recorded, len(files))
	_ = parallel.For(len(files), mostJobs, func(i int) error { // each file keeps its error
		all[i], files[i].Err = r.hash(ctx, &files[i], span, &read)
		return nil
	})
	return all, read.Load()
}

func (x *Span) isSeen() bool {
	return x.stamp != 0 && x.stamp == x.Seen.Stamp && int64(len(x.Seen.Leaves)) == (x.Size+merkle.LeafSize-1)/merkle.LeafSize
}

// stampFiles gets the stamps of files, and returns the attributes of those that have one.
func (r *Recorder) stampFiles(ctx context.Context, files []Span) (steady []attr.Attr, _ error) {
	op := &metapb.StampHashes{}
	for _, f := range files {
		op.Inodes = append(op.Inodes, uint64(f.Inode))
	}
	answers, err := r.meta.StampHashes(ctx, op)
	if err != nil {
		return nil, unlessFull(err)
	}
	for i, x := range answers {
		if a := attr.FromPB(x.GetAttr()); x.GetOffset() != 0 && a.Size == files[i].Size {
			files[i].stamp, steady = uint64(x.GetOffset()), append(steady, a)
		}
	}
	return steady, nil
}

func (r *Recorder) record(ctx context.Context, all ...*metapb.Recorded) error {
	return unlessFull(r.meta.RecordHashes(ctx, &metapb.RecordHashes{All: all}))
}

// unlessFull returns nil if the replicas have no space for hashes. These are then computed each time.
func unlessFull(err error) error {
	if errors.Is(err, rfs.ErrNoSpace) {
		return nil
	}
	return err
}

// hash fills in the leaves of a file, and returns what there is to record.
func (r *Recorder) hash(ctx context.Context, x *Span, span int, read *atomic.Int64) (_ *metapb.Recorded, err error) {
	_, _, leaves := merkle.Span(x.Size, span)
	if x.Sums = make([]merkle.Sum, leaves); x.isSeen() && leaves > 0 {
		copy(x.Sums, x.Seen.Leaves[span*merkle.SpanLeaves:])
	}
	var marks []uint64
	if !x.isSeen() || x.Size > fewLeaves*merkle.LeafSize {
		if marks, err = r.fill(ctx, x, span, read); err != nil {
			return nil, err
		}
	}
	rec := &metapb.Recorded{Inode: uint64(x.Inode), Stamp: x.stamp, Span: uint32(span)}
	for i, mark := range marks {
		rec.Leaves = append(binary.LittleEndian.AppendUint64(rec.Leaves, mark), x.Sums[i][:]...)
	}
	if root := merkle.Root(x.Sums); merkle.Spans(x.Size) == 1 && span == 0 {
		rec.Sum = root[:]
	}
	return rec, nil
}

// fill computes the leaves that are not known, and returns the marks to record.
func (r *Recorder) fill(ctx context.Context, x *Span, span int, read *atomic.Int64) (marks []uint64, err error) {
	f, err := r.files.Open(ctx, x.Inode, client.OpenRead|client.OpenDirect) // the reader has its own reads under way, and skips known leaves
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close(context.WithoutCancel(ctx))) }()
	if x.stamp != 0 && x.Size > fewLeaves*merkle.LeafSize {
		if marks, err = r.reuse(ctx, f, x, span); err != nil {
			return nil, err
		}
	}
	off, end, _ := merkle.Span(x.Size, span)
	n, err := r.Reader.Fill(ctx, x.Sums, off, end, f.ReadAt)
	read.Add(n)
	return marks, err
}

// reuse fills in the recorded leaves that are still good. It returns the marks of all, or nil if the span is recorded
// as it is.
func (r *Recorder) reuse(ctx context.Context, f *resume.File, x *Span, span int) (marks []uint64, _ error) {
	b, stamp, err := r.meta.Leaves(ctx, x.Inode, span)
	if err != nil {
		return nil, err
	}
	had, sums := decodeLeaves(b)
	if stamp == x.stamp && len(sums) == len(x.Sums) {
		x.Sums = sums
		return nil, nil
	}
	if len(b) == 0 && x.Like != 0 {
		if b, _, err = r.meta.Leaves(ctx, x.Like, span); err != nil {
			return nil, err
		}
		had, sums = decodeLeaves(b)
	}
	if marks, err = f.LeafMarks(ctx, span); err != nil {
		return nil, err
	} else if len(marks) != len(x.Sums) {
		return nil, merkle.ErrChanged
	}
	for i := range min(len(marks), len(had)) {
		if marks[i] != 0 && marks[i] == had[i] {
			x.Sums[i] = sums[i]
		}
	}
	return marks, nil
}

func decodeLeaves(b []byte) (marks []uint64, sums []merkle.Sum) {
	for ; len(b) >= leafBytes; b = b[leafBytes:] {
		marks, sums = append(marks, binary.LittleEndian.Uint64(b)), append(sums, merkle.Sum(b[8:leafBytes]))
	}
	return marks, sums
}
