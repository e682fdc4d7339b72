package chunkstore

import (
	"rfs"
	"rfs/internal/vfs"
)

// The file "sums" has the checksums of long Full versions: 4 bytes for each block of the segments, at the block's
// position. Each is XORed with a salt made from the version's seq. Otherwise a block and its checksum would also pass
// for another version of the same shard that has had the same place.
//
// A record that comes from the index has room for these checksums, and readSums fills it when they are needed. Writes
// go through the page cache, and the log has a copy until a checkpoint has flushed the file.

const (
	sumsName = "sums"
	sumSize  = 4
	// maxIndexedSums is the number of checksums up to which a Full version keeps them in the index.
	maxIndexedSums = 8
)

// sumsOffset returns where the checksums of a segment begin.
func (s *Store) sumsOffset(segment uint32) int64 {
	return int64(segment) * int64(s.segmentBlocks()) * sumSize
}

// openSums opens or creates the file, with room for all segments.
func (s *Store) openSums() error {
	size := s.sumsOffset(uint32(len(*s.segs.Load())))
	f, _, _, err := s.openSized(sumsName, size, s.sparse)
	if err != nil {
		return diskError("open "+s.path(sumsName), err)
	}
	vfs.NoReadAhead(f) // a page has the checksums of 4 MiB
	s.sums = s.newBlockFile(sumsName, f)
	return nil
}

// salt turns checksums of r into their stored form, and back.
func (r record) salt(sums []byte) {
	salt := uint32(r.seq() * 0x9e3779b97f4a7c15 >> 32)
	for ; len(sums) >= sumSize; sums = sums[sumSize:] {
		le.PutUint32(sums, le.Uint32(sums)^salt)
	}
}

// storeSums writes the checksums of r if they belong into the file, and adds their copy to c.
func (s *Store) storeSums(c *change, key rfs.ShardKey, r record) error {
	if !r.sumsApart() {
		return nil
	}
	c.copyOf(opSums, key, r, r.sums())
	salted := (*c)[len(*c)-len(r.sums()):]
	r.salt(salted)
	return s.writeSums(r, salted)
}

func (s *Store) writeSums(r record, salted []byte) error {
	e := r.extent()
	for off, p := range e.Parts(sumSize, 0, salted) {
		if err := s.writeOver(s.sums, p, s.sumsOffset(e.Segment)+off); err != nil {
			return s.writeFailed("write checksums", err)
		}
	}
	return nil
}

// readSums makes sure that r has its checksums. Those in a bad sector come out wrong, so their blocks count as corrupt.
func (s *Store) readSums(r record, read func(f *blockFile, off int64, p []byte) error) error {
	if !r.sumsUnread() {
		return nil
	}
	e := r.extent()
	for off, p := range e.Parts(sumSize, 0, r.sums()) {
		off += s.sumsOffset(e.Segment)
		err := read(s.sums, off, p)
		if vfs.BadMedia(err) {
			err = s.readAround(sumsName, p, off)
		}
		if err != nil {
			return diskError("read checksums", err)
		}
	}
	r.acceptSums()
	return nil
}

// acceptSums makes the checksums usable that have been read into r in their stored form.
func (r record) acceptSums() {
	r.salt(r.sums())
	r[3] &^= flagSumsUnread
}

// sumsOf returns the checksums of a listed version, or nil if it is gone or they cannot be read.
func (s *Store) sumsOf(key rfs.ShardKey, seq uint64) (crcs []uint32) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	defer s.lockKey(key).Unlock()
	if s.usable() != nil || s.load(w, key) != nil {
		return nil
	}
	if r := findSeq(w.live, seq); r != nil && s.readSums(r, (*blockFile).read) == nil {
		return r.version().crcs
	}
	return nil
}
