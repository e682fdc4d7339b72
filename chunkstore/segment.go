package chunkstore

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"rfs"
	"rfs/chunkstore/internal/space"
	"rfs/internal/vfs"
)

// A segment is a file of payload blocks.
type segment struct {
	id   uint32
	data *blockFile
	made bool // the file did not exist when the store was opened
	// head has the extents' headers. It is nil if the store was converted to format 2 before it was opened.
	head    *blockFile
	headCut bool // the head file was found truncated, so headers are missing
	holes   holes
}

func dataName(id uint32) string { return fmt.Sprintf("segments/%08d.data", id) }
func headName(id uint32) string { return fmt.Sprintf("segments/%08d.head", id) }

func (g *segment) close() error { return errors.Join(g.data.close(), g.head.close()) }

func (g *segment) files() []*blockFile {
	if g.head == nil {
		return []*blockFile{g.data}
	}
	return []*blockFile{g.data, g.head}
}

func (s *Store) segmentBlocks() uint32 { return uint32(s.id.SegmentSize / blockSize) }

// checkExtent returns an error if the store lacks blocks of e.
func (s *Store) checkExtent(e space.Extent) error {
	if !e.Within(len(*s.segs.Load()), s.segmentBlocks()) {
		return fmt.Errorf("extent at block %d of segment %d is beyond the end", e.First.Start, e.Segment)
	}
	return nil
}

// writePayload writes p to an extent. On a disk it fills the last block with zeros, because the kernel would read the
// block before it changes a part of it.
func (s *Store) writePayload(w *scratch, e space.Extent, p []byte) error {
	whole := len(p)
	if s.OnDisk() && whole%blockSize != 0 {
		if whole -= whole % blockSize; whole < directMin {
			whole = 0 // copying costs less than a second system call
		}
	}
	if err := s.writeExtent(e, 0, p[:whole]); err != nil || whole == len(p) {
		return err
	}
	w.padded = appendZeros(append(w.padded[:0], p[whole:]...), roundToBlocks(len(p))-len(p))
	return s.writeExtent(e, int64(whole), w.padded)
}

func (s *Store) writeExtent(e space.Extent, pos int64, p []byte) error {
	for off, part := range e.Parts(blockSize, pos, p) {
		if err := s.writeOver(s.segment(e.Segment).data, part, off); err != nil {
			return err
		}
	}
	return nil
}

// openSegments opens all segments, in order. A missing data file is an error, unless refill is set, which replaces it
// with an empty one.
func (s *Store) openSegments(refill bool) error {
	u, err := s.o.FS.Usage(s.o.Dir)
	if err != nil {
		return diskError("open target "+s.o.Dir, err)
	}
	s.sparse = u.Sparse
	s.setCapacity(cmp.Or(max(s.o.Capacity, 0), s.id.Capacity))
	s.o.MinAvail = cmp.Or(s.o.MinAvail, MinAvail(u))
	if s.largeLanes = 1; u.SerialWrites {
		s.largeLanes = serialLanes
	}
	s.alloc = space.NewAllocator(s.segmentBlocks(), 1+s.largeLanes)
	s.alloc.SetAligned(s.id.Format == 1)
	names, err := s.o.FS.List(s.path(segmentsDir))
	if err != nil {
		return diskError("open target "+s.o.Dir, err)
	}
	n := uint32(0)
	for _, name := range names {
		if strings.HasSuffix(name, unfinished) {
			_ = s.o.FS.Remove(s.path(segmentsDir + "/" + name)) // or else the next segment replaces it
		}
		if !strings.HasSuffix(name, ".data") {
			continue
		}
		for refill && segmentsDir+"/"+name > dataName(n) {
			if err := s.refillSegment(n); err != nil {
				return err
			}
			n++
		}
		if segmentsDir+"/"+name != dataName(n) {
			return fmt.Errorf("target %s: file %s is missing: %w: %w: rfsd goes on without it; without rfsd: rfs target check --rebuild %s",
				s.o.Dir, dataName(n), errNoSegment, rfs.ErrCorrupt, s.o.Dir)
		}
		_, hasHead := slices.BinarySearch(names, strings.TrimSuffix(name, ".data")+".head")
		if err := s.addSegment(hasHead || s.id.Format == 1); err != nil {
			return err
		}
		n++
	}
	if s.id.Format == 1 {
		return nil
	}
	if _, err := s.o.FS.Stat(s.path(sumsName)); n > 0 && errors.Is(err, fs.ErrNotExist) {
		if err := s.noteCut(sumsName); err != nil {
			return err
		}
	}
	return s.openSums()
}

// refillSegment puts an empty segment in the place of a missing one.
func (s *Store) refillSegment(n uint32) error {
	if err := s.noteCut(dataName(n)); err != nil {
		return err
	}
	if err := s.o.FS.Remove(s.path(headName(n))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return diskError("rebuild", err)
	}
	return s.addSegment(s.id.Format == 1)
}

// addSegment opens the files of the next segment, and creates any that is missing. All are missing for a new segment.
// One can be missing after a crash that occurred before the segment was first used.
func (s *Store) addSegment(withHead bool) (err error) {
	g := &segment{id: uint32(len(*s.segs.Load())), holes: holes{turn: make(chan struct{}, 1)}}
	defer func() {
		if err != nil {
			err = errors.Join(diskError(fmt.Sprintf("segment %d of target %s", g.id, s.o.Dir), err), g.close())
		}
	}()
	if s.sums != nil {
		if err := extend(s.sums.buffered, s.sumsOffset(g.id+1), s.sparse, s.sums.sync); err != nil {
			return err
		}
	}
	var f vfs.File
	if withHead {
		if f, _, g.headCut, err = s.openSized(headName(g.id), int64(s.segmentBlocks())*slotSize, true); err != nil {
			return err
		}
		g.head = bufferedFile(headName(g.id), f)
	}
	if f, g.made, _, err = s.openSized(dataName(g.id), s.id.SegmentSize, s.sparse); err != nil {
		return err
	}
	g.data = s.newBlockFile(dataName(g.id), f)
	s.measureHoles(g)
	segs := append(*s.segs.Load(), g) // readers of the old slice never look beyond its length
	s.segs.Store(&segs)
	s.alloc.Grow()
	return nil
}

// openSized opens or creates a file, and extends it to size. The result cut reports that an existing file was too
// short.
func (s *Store) openSized(name string, size int64, sparse bool) (f vfs.File, made, cut bool, err error) {
	info, err := s.o.FS.Stat(s.path(name))
	if made = errors.Is(err, fs.ErrNotExist); made {
		err = s.createSized(s.path(name), size, sparse)
	} else if cut = err == nil && info.Size() < size; cut {
		err = s.noteCut(name)
	}
	if err == nil {
		f, err = s.o.FS.Open(s.path(name), vfs.ReadWrite)
	}
	if err != nil {
		return nil, false, false, err
	}
	if err := extend(f, size, sparse, f.Sync); err != nil {
		return nil, false, false, errors.Join(err, f.Close())
	}
	return s.files.Adopt(f, s.path(name), vfs.ReadWrite), made, cut, nil
}

// unfinished ends the name of a file until it has its size. A crash thus leaves nothing that looks cut short.
const unfinished = ".tmp"

func (s *Store) createSized(name string, size int64, sparse bool) error {
	f, err := s.o.FS.Create(name + unfinished)
	if err != nil {
		return err
	}
	if err = cmp.Or(extend(f, size, sparse, f.Sync), f.Close()); err == nil {
		err = s.o.FS.Rename(name+unfinished, name)
	}
	if err == nil {
		err = s.o.FS.SyncDir(filepath.Dir(name))
	}
	if err != nil {
		_, _ = s.o.FS.Remove(name+unfinished), s.o.FS.Remove(name)
	}
	return err
}

// noteCut records that a file has lost bytes, before the store hides that by giving it its size back.
func (s *Store) noteCut(name string) error {
	s.log.Warn("file is missing, or was cut short", "file", name)
	s.recovery.Cut = true
	return s.askScrub()
}

// extend makes a file at least size bytes long, durably.
func extend(f vfs.File, size int64, sparse bool, sync func() error) error {
	has, err := f.Size()
	switch {
	case err != nil || has >= size:
		return err
	case sparse:
		err = f.Truncate(size)
	default:
		err = f.Allocate(has, size-has)
	}
	if err != nil {
		return err
	}
	return sync()
}
