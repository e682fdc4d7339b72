package plan

import (
	"bytes"
	"context"
	"errors"
	"io"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// IsSameInode reports whether then, a file in a snapshot, is an earlier state of the live file now.
func IsSameInode(then, now *access.Facts) bool {
	_, ino := attr.SnapshotOf(rfs.InodeID(then.ID.Ino))
	return access.FileID{Dev: then.ID.Dev, Ino: uint64(ino)} == now.ID
}

// IsOtherwiseLinked reports whether the copy has more hard links than its source. Changing its attributes would then
// affect unrelated names.
func (s *Step) IsOtherwiseLinked() bool {
	return !s.Want.IsDir() && s.Have.Nlink > s.Want.Nlink && !IsSameInode(&s.Want, &s.Have)
}

// SameContent compares the bytes, link targets or device numbers of source and destination. It returns false if
// either cannot be read.
func (s *Step) SameContent(ctx context.Context) bool {
	switch s.Want.Kind() {
	case attr.TypeLink:
		have, err := s.To.Readlink(ctx, s.Dst())
		return err == nil && s.ReadLink(ctx) == nil && have == s.Link
	case attr.TypeFile:
		return s.Want.Size == s.Have.Size && s.sameBytes(ctx)
	}
	return s.Want.Rdev == s.Have.Rdev
}

func (s *Step) sameBytes(ctx context.Context) bool {
	in, err := s.From.Open(ctx, s.Src())
	if err != nil {
		return false
	}
	defer in.Close(ctx)
	out, err := s.To.Open(ctx, s.Dst())
	if err != nil {
		return false
	}
	defer out.Close(ctx)
	const piece = 4 << 20
	a, b := make([]byte, min(s.Want.Size, piece)), make([]byte, min(s.Want.Size, piece))
	for off := int64(0); off < s.Want.Size; off += piece {
		if off = min(NextData(ctx, in, &s.Want, off), NextData(ctx, out, &s.Have, off)); off == s.Want.Size {
			break
		}
		size := int(min(s.Want.Size-off, piece))
		n, _ := in.ReadAt(ctx, a[:size], off)
		m, _ := out.ReadAt(ctx, b[:size], off)
		if n < size || m < size || !bytes.Equal(a[:n], b[:m]) || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// NextData returns the offset of the first data at or after off, or the file's size if there is none. It assumes data
// where the file system cannot report holes. It also does so if the file has shrunk, so that the caller's read fails.
func NextData(ctx context.Context, f access.File, of *access.Facts, off int64) int64 {
	if !of.Sparse {
		return off
	}
	next, err := f.SeekData(ctx, off)
	if errors.Is(err, io.EOF) {
		var now access.Facts
		now, err = f.Stat(ctx)
		next = now.Size
	}
	if err != nil {
		return off
	}
	return max(off, min(next, of.Size))
}

// NextHole returns where the data at off ends.
func NextHole(ctx context.Context, f access.File, of *access.Facts, off int64) int64 {
	if of.Sparse && off < of.Size {
		if next, err := f.SeekHole(ctx, off); err == nil && next > off {
			return min(next, of.Size)
		}
	}
	return of.Size
}
