package chunkstore

import (
	"errors"
	"syscall"

	"rfs"
	"rfs/internal/vfs"
)

// A diskVerifier checks during Open whether the versions written since the last Sync have reached the disk.
//
// Reading through the page cache proves nothing, even if the machine has not restarted. Linux reports a failed
// write-back once, to the next caller that syncs the file, and marks the pages clean. They keep the right bytes until
// they are evicted, but are never written. So the verifier syncs each file first, which writes the pages that are
// still dirty, and then reads with O_DIRECT.
type diskVerifier struct {
	s *Store
	// direct has the data files of the segments synced so far, opened with O_DIRECT. An entry is nil if the file
	// system lacks O_DIRECT.
	direct map[uint32]vfs.File
}

// onDisk reports whether the payload of r is on the disk.
func (v *diskVerifier) onDisk(key rfs.ShardKey, r record) bool {
	buf := payloads.Get().(*[]byte)
	defer payloads.Put(buf)
	blocks := rfs.Blocks(0, r.payload())
	if err := v.read(r.extent(), (*buf)[:blocks*blockSize]); err != nil {
		v.s.log.Error("cannot read a version written before the crash: it is dropped", "key", key, "err", err)
		return false
	}
	return v.s.checkPayload(key, r, *buf) == nil
}

func (v *diskVerifier) read(e extent, p []byte) error {
	g := v.s.segment(e.seg)
	f, synced := v.direct[e.seg]
	if !synced {
		if err := syncFiles([]vfs.File{g.data, g.head}); err != nil { // lost versions will fail their checksums
			v.s.log.Error("disk has lost writes from before the crash", "segment", e.seg, "err", err)
		}
		f, _ = v.s.files.Open(v.s.path(dataName(e.seg)), vfs.Direct)
		v.direct[e.seg] = f
	}
	if f != nil {
		if err := readFull(f, p, e.offset()); !errors.Is(err, syscall.EINVAL) {
			return err
		}
	}
	return readFull(g.data, p, e.offset())
}

func (v *diskVerifier) close() {
	for _, f := range v.direct {
		if f != nil {
			f.Close()
		}
	}
}

// checkPayload compares a payload with the checksums of r.
func (s *Store) checkPayload(key rfs.ShardKey, r record, payload []byte) error {
	return eachSource(key, r, payload, s.checkPieces)
}
