package broadcast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/parallel"
	"rfs/internal/diskcache"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/recorder"
	"rfs/mount/internal/broadcast/member"
	"rfs/raftmeta/attr"
)

const (
	// seedFiles is how many files of a bundle are read at once.
	seedFiles = 16
	// flushTime is the timeout for the final flush to disk.
	flushTime = 30 * time.Second
)

// cache is the member.Cache of a mount.
type cache struct {
	*diskcache.Store
	files *resume.FS
	meta  recorder.Meta
}

var (
	errWritten = errors.New("it is being written")
	errDiffers = errors.New("its bytes do not match its recorded hash")
)

// Seed reads the files of a bundle in parallel. The parts of each file must be adjacent in parts.
func (c cache) Seed(ctx context.Context, parts []member.Part) (s member.Seeded, _ error) {
	var files [][]member.Part
	for rest := parts; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].Inode == rest[0].Inode {
			n++
		}
		files, rest = append(files, rest[:n]), rest[n:]
	}
	var mu sync.Mutex
	s.Skipped = map[rfs.InodeID]error{}
	_ = parallel.Each(files, seedFiles, func(parts []member.Part) error { // errors go into s.Skipped
		pieces, read, err := c.seedFile(ctx, parts)
		mu.Lock()
		defer mu.Unlock()
		if s.Read += read; err == nil {
			s.Pieces = append(s.Pieces, pieces...)
		} else {
			s.Skipped[parts[0].Inode] = err
		}
		return nil
	})
	return s, cmp.Or(ctx.Err(), c.problem())
}

// seedFile reads parts of one file into the cache.
func (c cache) seedFile(ctx context.Context, parts []member.Part) (_ []member.Piece, read int64, err error) {
	f, err := c.files.Open(ctx, parts[0].Inode, client.OpenRead|client.OpenNoAtime)
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close(context.WithoutCancel(ctx))) }()
	pieces := make([]member.Piece, len(parts))
	var mu sync.Mutex
	err = parallel.For(len(parts), len(parts), func(i int) error {
		err := f.WarmPiece(ctx, parts[i].Off, func(p diskcache.Piece, b []byte, had bool) {
			if pieces[i] = (member.Piece{Piece: p, Leaf: merkle.Leaf(b)}); !had {
				mu.Lock()
				defer mu.Unlock()
				read += int64(len(b))
			}
		})
		if err == nil && pieces[i].Size != parts[i].Size {
			return errWritten
		}
		return err
	})
	if joined, ok := err.(interface{ Unwrap() []error }); ok { // the parts fail alike, so one error is enough
		return nil, read, joined.Unwrap()[0]
	}
	return pieces, read, c.compare(ctx, parts[0], pieces)
}

// compare checks the leaf hashes of consecutive pieces against the file's recorded Merkle tree, if there is one. The
// argument at locates the first piece.
func (c cache) compare(ctx context.Context, at member.Part, pieces []member.Piece) error {
	if attr.IsSnapshot(at.Inode) || !c.files.Map().Has(withHashes) {
		return nil
	}
	rec, err := recorder.Recorded(ctx, c.meta, at.Inode, int(at.Off/merkle.SpanSize))
	if err != nil || !rec.Root.Known() {
		return err
	}
	var leaves []merkle.Sum
	var size int64
	for _, p := range pieces {
		leaves, size = append(leaves, p.Leaf), size+int64(p.Size)
	}
	first := int(at.Off % merkle.SpanSize / merkle.LeafSize)
	switch {
	case size == rec.Size && merkle.Root(leaves) != rec.Root:
		return errDiffers
	case first+len(leaves) <= len(rec.Leaves) && !slices.Equal(leaves, rec.Leaves[first:][:len(leaves)]):
		return errDiffers
	}
	return nil
}

// problem returns the reason why the cache is not accepting pieces, or nil.
func (c cache) problem() error {
	if err := c.Problem(); err != nil {
		return fmt.Errorf("its cache is not in use: %w", err)
	}
	return nil
}

func (c cache) Write(ctx context.Context, p diskcache.Piece, b []byte) error {
	_, buf := c.Store.Read(ctx, diskcache.Request{Piece: p, Len: p.Size, Insist: true}, func(to []byte) error {
		copy(to, b)
		return nil
	})
	if buf == nil {
		return cmp.Or(ctx.Err(), c.problem(), errors.New(`its cache has no room: see "rfs cache status" there`))
	}
	buf.Release()
	return nil
}

func (c cache) Read(ctx context.Context, p diskcache.Piece, to []byte) bool {
	b, buf := c.Store.Read(ctx, diskcache.Request{Piece: p, Len: len(to), Insist: true}, nil)
	if buf == nil {
		return false
	}
	defer buf.Release()
	copy(to, b)
	return true
}

func (c cache) Keep(ctx context.Context, p diskcache.Piece) bool {
	return c.Has(p.Key) && c.Read(ctx, p, make([]byte, 1))
}

func (c cache) Flush(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	return c.Store.Flush(ctx)
}
