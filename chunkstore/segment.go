package chunkstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"unsafe"

	"rfs"
	"rfs/internal/vfs"
)

// directMin is the smallest transfer, in bytes, that uses O_DIRECT. A smaller write is acknowledged from the page
// cache and made durable by the next Sync.
const directMin = 64 << 10

// A segment is a pair of files. The data file is divided into extents. The head file holds their headers, and has
// slotSize bytes for each block of the data file.
type segment struct {
	id         uint32
	data, head vfs.File
	direct     vfs.File // the data file opened with O_DIRECT, or nil
	noDirect   atomic.Bool
	headCut    bool // the head file was found truncated, so headers are missing
	// The dirty marks are set after a write. Sync clears them before it flushes the file.
	dataDirty, headDirty atomic.Bool
}

func dataName(id uint32) string { return fmt.Sprintf("segments/%08d.data", id) }
func headName(id uint32) string { return fmt.Sprintf("segments/%08d.head", id) }

func (g *segment) close() (err error) {
	for _, f := range []vfs.File{g.data, g.head, g.direct} {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// write stores p at offset off of the data file. Whole blocks of aligned memory bypass the page cache, and a partial
// last block goes through it. Direct and buffered writes never share a block, because a block belongs to one extent.
func (g *segment) write(off int64, p []byte) error {
	return g.move(off, p, func(f vfs.File, p []byte, off int64) error {
		_, err := f.WriteAt(p, off)
		return err
	})
}

// read fills p from offset off of the data file. If the file is too short, because its preallocation was lost, the
// missing bytes read as zeros.
func (g *segment) read(off int64, p []byte) error { return g.move(off, p, readFull) }

// move reads or writes p: as much as it can with O_DIRECT, and the rest through the page cache.
func (g *segment) move(off int64, p []byte, transfer func(f vfs.File, p []byte, off int64) error) error {
	if n := g.directLen(off, p); n > 0 {
		switch err := transfer(g.direct, p[:n], off); {
		case errors.Is(err, syscall.EINVAL):
			g.noDirect.Store(true)
		case err != nil || n == len(p):
			return err
		default:
			p, off = p[n:], off+int64(n)
		}
	}
	return transfer(g.data, p, off)
}

func readFull(f vfs.File, p []byte, off int64) error {
	n, err := f.ReadAt(p, off)
	if errors.Is(err, io.EOF) {
		clear(p[n:])
		return nil
	}
	return err
}

// directLen is how many bytes of p can be moved with O_DIRECT.
func (g *segment) directLen(off int64, p []byte) int {
	n := len(p) &^ (vfs.DirectAlign - 1)
	if g.direct == nil || n < directMin || off%vfs.DirectAlign != 0 ||
		uintptr(unsafe.Pointer(unsafe.SliceData(p)))%vfs.DirectAlign != 0 || g.noDirect.Load() {
		return 0
	}
	return n
}

// openSegments opens all segments, in order. A missing data file is an error, unless refill is set, which replaces it
// with an empty one.
func (s *Store) openSegments(refill bool) error {
	u, err := s.o.FS.Usage(s.o.Dir)
	if err != nil {
		return diskError("open target "+s.o.Dir, err)
	}
	s.sparse = u.Sparse
	s.capacity = s.id.Capacity
	if s.o.Capacity > 0 {
		s.capacity = s.o.Capacity - s.o.Capacity%s.id.SegmentSize
	}
	s.reserve = cmp.Or(s.o.Reserve, min(max(s.capacity/50, 64<<20), s.capacity/8))
	s.o.MinAvail = cmp.Or(s.o.MinAvail, MinAvail(u))
	s.alloc.blocks = uint32(s.id.SegmentSize / blockSize)
	names, err := s.o.FS.List(s.path(segmentsDir))
	if err != nil {
		return diskError("open target "+s.o.Dir, err)
	}
	n := uint32(0)
	for _, name := range names {
		if !strings.HasSuffix(name, ".data") {
			continue
		}
		for refill && segmentsDir+"/"+name > dataName(n) {
			if err := s.o.FS.Remove(s.path(headName(n))); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return diskError("rebuild", err)
			}
			if err := s.addSegment(); err != nil {
				return err
			}
			n++
		}
		if segmentsDir+"/"+name != dataName(n) {
			return fmt.Errorf("target %s: file %s is missing: %w: %w: rfsd goes on without it; without rfsd: rfs target check --rebuild %s",
				s.o.Dir, dataName(n), errNoSegment, rfs.ErrCorrupt, s.o.Dir)
		}
		if err := s.addSegment(); err != nil {
			return err
		}
		n++
	}
	return nil
}

// addSegment opens the two files of the next segment, and creates any that is missing. Both are missing for a new
// segment. One can be missing after a crash that occurred before the segment was first used.
func (s *Store) addSegment() (err error) {
	g := &segment{id: uint32(len(*s.segs.Load()))}
	defer func() {
		if err != nil {
			err = errors.Join(diskError(fmt.Sprintf("segment %d of target %s", g.id, s.o.Dir), err), g.close())
		}
	}()
	var madeHead, madeData bool
	if g.head, madeHead, g.headCut, err = s.openSized(headName(g.id), s.id.SegmentSize/blockSize*slotSize, true); err != nil {
		return err
	}
	var cut bool
	if g.data, madeData, cut, err = s.openSized(dataName(g.id), s.id.SegmentSize, s.sparse); err != nil {
		return err
	}
	if cut || g.headCut {
		s.log.Warn("segment was cut short", "segment", g.id, "data", cut, "headers", g.headCut)
		s.recovery.Cut = true
	}
	if madeHead || madeData {
		if err := s.o.FS.SyncDir(s.path(segmentsDir)); err != nil {
			return err
		}
	}
	if !s.o.NoDirect {
		if g.direct, err = s.files.Open(s.path(dataName(g.id)), vfs.Direct); err != nil {
			g.direct = nil // a file system without O_DIRECT
		}
	}
	segs := append(slices.Clip(*s.segs.Load()), g)
	s.segs.Store(&segs)
	s.alloc.grow()
	return nil
}

// openSized opens or creates a file, and extends it to size. The result cut reports that an existing file was too
// short.
func (s *Store) openSized(name string, size int64, sparse bool) (f vfs.File, made, cut bool, err error) {
	f, err = s.o.FS.Open(s.path(name), vfs.ReadWrite)
	if errors.Is(err, fs.ErrNotExist) {
		made = true
		f, err = s.o.FS.Create(s.path(name))
	}
	if err != nil {
		return nil, false, false, err
	}
	has, err := f.Size()
	if err == nil && has < size {
		cut = !made
		if sparse {
			err = f.Truncate(size)
		} else {
			err = f.Allocate(0, size)
		}
		if err == nil {
			err = f.Sync()
		}
	}
	if err != nil {
		f.Close()
		if made {
			_ = s.o.FS.Remove(s.path(name))
		}
		return nil, false, false, err
	}
	return s.files.Adopt(f, s.path(name), vfs.ReadWrite), made, cut, nil
}
