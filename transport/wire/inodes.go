package wire

import (
	"encoding/binary"
	"fmt"
	"iter"

	"rfs"
)

// Inodes is an encoded list of ascending, disjoint ranges of inode numbers. Files that were created together have
// consecutive numbers, so a thousand of them may take only three bytes:
//
//	range     inodes between the end of the range before and this one, uvarint | inodes in it, uvarint
type Inodes []byte

// PackInodes encodes ranges as rfs.JoinInodes returns them, in lists of up to bufSize bytes each.
func PackInodes(rs []rfs.InodeRange, bufSize int) (lists []Inodes) {
	var l Inodes
	end := rfs.InodeID(0)
	for _, r := range rs {
		if len(l) > bufSize-2*binary.MaxVarintLen64 {
			lists, l, end = append(lists, l), nil, 0
		}
		l = binary.AppendUvarint(binary.AppendUvarint(l, uint64(r.First-end)), uint64(r.End-r.First))
		end = r.End
	}
	if len(l) > 0 {
		lists = append(lists, l)
	}
	return lists
}

// From yields the ranges, without the inodes below first.
func (l Inodes) From(first rfs.InodeID) iter.Seq[rfs.InodeRange] {
	return func(yield func(rfs.InodeRange) bool) {
		for r := (rfs.InodeRange{}); len(l) > 0; {
			gap, n := binary.Uvarint(l)
			count, k := binary.Uvarint(l[n:])
			l = l[n+k:]
			r.First = r.End + rfs.InodeID(gap)
			r.End = r.First + rfs.InodeID(count)
			if r.End > first && !yield(rfs.InodeRange{First: max(r.First, first), End: r.End}) {
				return
			}
		}
	}
}

func (l Inodes) validate() error {
	for end := uint64(0); len(l) > 0; {
		gap, n := binary.Uvarint(l)
		count, k := binary.Uvarint(l[max(n, 0):])
		if n <= 0 || k <= 0 || count == 0 || gap > ^uint64(0)-end || count > ^uint64(0)-end-gap {
			return fmt.Errorf("%w: list of inodes that does not ascend", ErrHeader)
		}
		end += gap + count
		l = l[n+k:]
	}
	return nil
}

// InodeRequest is the header of a request about many inodes. A PURGE deletes them, and an EXTENTS asks where their
// data ends, given the layout. The target skips the inodes in the list that are below Key.Inode.
type InodeRequest struct {
	Extent
	Inodes Inodes
}

// FlagDurable in a PURGE asks the target to reply only when the deletions of all PURGEs so far are durable.
const FlagDurable = 1

// FlagSettle changes the meaning of an EXTENTS: instead of reporting ends, the target gets the incomplete versions of
// these inodes settled (since cluster version 4).
const FlagSettle = 1

// InodeRequestSize is the length of an InodeRequest without its list in bytes.
const InodeRequestSize = extentSize

// AppendInodeRequest encodes r.
func AppendInodeRequest(b []byte, r *InodeRequest) []byte {
	at := len(b)
	b = AppendExtent(b, &r.Extent)
	le.PutUint32(b[at+extentSize-4:], uint32(len(r.Inodes)))
	return append(b, r.Inodes...)
}

// DecodeInodeRequest decodes a PURGE or an EXTENTS. The list is a part of b.
func DecodeInodeRequest(b []byte) (r InodeRequest, err error) {
	if len(b) < extentSize {
		return r, short("request about inodes", len(b), extentSize)
	}
	r.Extent = extentAt(b)
	n := le.Uint32(b[extentSize-4:])
	if b = b[extentSize:]; uint64(len(b)) < uint64(n) {
		return r, short("list of inodes", len(b), int(n))
	}
	r.Inodes = b[:n]
	return r, r.Inodes.validate()
}

// InodeReply is the header of the reply to an InodeRequest.
type InodeReply struct {
	// Next is the inode at which to continue, or 0 if the target has finished. A target spends at most about a second
	// on one request.
	Next rfs.InodeID
	// Count is how many inodes the target had shards of.
	Count uint32
	// Ends lists where each of those files' data ends. It is empty in the reply to a PURGE.
	Ends []InodeEnd
}

// InodeEnd is the end of a file's bytes on a target, as an offset in the file.
type InodeEnd struct {
	Inode rfs.InodeID
	End   int64
}

const (
	inodeReplySize = 16
	inodeEndSize   = 16
)

// MaxInodeEnds is how many ends fit a reply of bufSize bytes.
func MaxInodeEnds(bufSize int) int { return (bufSize - inodeReplySize) / inodeEndSize }

// AppendInodeReply encodes r.
func AppendInodeReply(b []byte, r *InodeReply) []byte {
	b = le.AppendUint32(le.AppendUint64(b, uint64(r.Next)), r.Count)
	b = le.AppendUint32(b, uint32(len(r.Ends)))
	for _, e := range r.Ends {
		b = le.AppendUint64(le.AppendUint64(b, uint64(e.Inode)), uint64(e.End))
	}
	return b
}

// DecodeInodeReply decodes the reply of a PURGE or an EXTENTS.
func DecodeInodeReply(b []byte) (r InodeReply, err error) {
	if len(b) < inodeReplySize {
		return r, short("reply about inodes", len(b), inodeReplySize)
	}
	r.Next, r.Count = rfs.InodeID(le.Uint64(b)), le.Uint32(b[8:])
	r.Ends, err = decodeList("list of ends", b[inodeReplySize:], int(le.Uint32(b[12:])), inodeEndSize, func(b []byte) InodeEnd {
		return InodeEnd{rfs.InodeID(le.Uint64(b)), int64(le.Uint64(b[8:]))}
	})
	return r, err
}
