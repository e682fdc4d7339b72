package chunkstore

import (
	"cmp"
	"errors"
	"fmt"
	"syscall"

	"rfs"
	"rfs/internal/vfs"
)

// A drive fails every read of a bad sector until the whole sector is overwritten, which remaps it to a spare. A dead
// disk returns the same errors, so the store tells the two apart by a self-test. If the disk passes, only the block is
// lost, and the remedy depends on what it held:
//
//	payload           the read returns a CorruptError, and the cluster repairs the version
//	checksums         their blocks count as corrupt
//	headers, catalog  they read as zeros, and the scrub has them written again from the index
//	a partial write   it fails because the kernel reads the block first: the store zeroes the block, and writes again
//	index, log        the error counts as Damaged, and Rebuild makes a new one
//
// Because of the kernel's read-ahead, a bad sector can make reads of its neighbours fail. A block therefore counts as
// lost only if reading it on its own, bypassing the page cache, fails too.

const selfTestName = "selftest.data"

// selfTest returns an error unless the disk can store a new block and read it back. Concurrent callers share one test.
func (s *Store) selfTest() error {
	_, err, _ := s.testing.Do("", func() (any, error) {
		block := alignedBytes(blockSize)
		setOnes(block)
		if err := vfs.WriteFile(s.o.FS, s.o.Dir, selfTestName, block); err != nil {
			return nil, err
		}
		return nil, cmp.Or(s.readBlock(selfTestName, block, 0), s.o.FS.Remove(s.path(selfTestName)))
	})
	if err = diskError("the disk fails a self-test", err); errors.Is(err, rfs.ErrNoSpace) {
		return nil // a full disk has not failed
	}
	return err
}

// isLost reports whether err comes from a bad sector on an otherwise healthy disk.
func (s *Store) isLost(err error) bool { return vfs.BadMedia(err) && s.selfTest() == nil }

// readBlock reads an aligned block of a file, bypassing the page cache if the file system can do that.
func (s *Store) readBlock(name string, block []byte, off int64) (err error) {
	for _, mode := range []vfs.Mode{vfs.Direct, vfs.ReadOnly} {
		var f vfs.File
		if f, err = s.o.FS.Open(s.path(name), mode); err == nil {
			err = cmp.Or(readFull(f, block, off), f.Close())
		}
		if !errors.Is(err, syscall.EINVAL) {
			break
		}
	}
	return err
}

// salvage reads p from a file block by block, and fills lost blocks with zeros. It calls lost with the offset of each
// lost block, and stops if lost returns an error.
func (s *Store) salvage(name string, p []byte, off int64, lost func(at int64, why error) error) error {
	block := alignedBytes(blockSize)
	for at := off - off%blockSize; len(p) > 0; at += blockSize {
		err := s.readBlock(name, block, at)
		if vfs.BadMedia(err) {
			if err := s.selfTest(); err != nil {
				return err
			}
			err = s.readBlock(name, block, at) // the whole disk may have been away until the test
		}
		if vfs.BadMedia(err) {
			clear(block)
			err = lost(at, err)
		}
		if err != nil {
			return err
		}
		p = p[copy(p, block[max(off-at, 0):]):]
	}
	return nil
}

// readAgain retries a failed read block by block. p is the part of r's payload at offset off of the data file. It
// returns nil if the retry filled p, and a *CorruptError if a block is lost.
func (s *Store) readAgain(key rfs.ShardKey, r record, p []byte, off int64, err error) error {
	s.stats.readErrors.Add(1)
	name := dataName(r.extent().Segment)
	if vfs.BadMedia(err) {
		err = s.salvage(name, p, off, func(at int64, why error) error {
			return &CorruptError{Key: key, Tag: r.tag(), Kind: r.kind(), Path: s.path(name), Offset: at, unreadable: why}
		})
	}
	if errors.Is(err, rfs.ErrCorrupt) {
		return err
	}
	return diskError(fmt.Sprintf("read %v: %s offset %d", key, s.path(name), off), err)
}

// writeOver writes p at offset off. If bad sectors make that fail, it overwrites them with zeros and repeats the write.
func (s *Store) writeOver(file *blockFile, p []byte, off int64) error {
	f, name, failure := file.buffered, file.name, file.write(off, p)
	if !vfs.BadMedia(failure) {
		return failure
	}
	s.zeroMu.Lock()
	defer s.zeroMu.Unlock()
	err := s.salvage(name, make([]byte, len(p)), off, func(at int64, why error) error {
		s.stats.readErrors.Add(1)
		s.log.Warn("block cannot be read: it is overwritten", "file", name, "offset", at, "err", why)
		s.zeroed = true
		_, err := f.WriteAt(make([]byte, blockSize), at)
		return err
	})
	if err != nil || !s.zeroed { // another writer may have zeroed the block since the failure
		return failure
	}
	_, err = f.WriteAt(p, off)
	return err
}

// readAround repeats a read that has met bad sectors. Lost blocks read as zeros.
func (s *Store) readAround(name string, p []byte, off int64) error {
	s.stats.readErrors.Add(1)
	return s.salvage(name, p, off, func(at int64, why error) error {
		s.log.Warn("block cannot be read", "file", name, "offset", at, "err", why)
		return nil
	})
}
