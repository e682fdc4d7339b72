package chunkstore

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"math/bits"

	"rfs"
	"rfs/chunkstore/internal/space"
	"rfs/internal/vfs"
)

// In format 1 each extent is a power of two long, and has a header in its segment's head file, from which Rebuild makes
// a new index. This file has what only that format needs.

// The header of an extent: a prefix, then the record.
const (
	slotSize     = 256
	headerPrefix = 48
	headerMagic  = 0x58736672 // "rfsX"
	// The header's CRC does not cover the mark, so that Commit writes only these four bytes.
	markComplete = 0x454e4f44 // "DONE"
	maxHeader    = slotSize << maxOrder
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendHeader appends the header of record r of the shard to b.
func appendHeader(b []byte, target rfs.TargetID, key rfs.ShardKey, r record) []byte {
	i := len(b)
	b = append(b, make([]byte, headerPrefix)...)
	h := b[i:]
	le.PutUint32(h, headerMagic)
	if r.complete() {
		le.PutUint32(h[4:], markComplete)
	}
	le.PutUint32(h[12:], uint32(len(r)))
	le.PutUint64(h[16:], uint64(key.Inode))
	le.PutUint32(h[24:], key.Stripe)
	h[28] = key.Shard
	copy(h[32:], target[:])
	b = append(b, r...)
	b[i+headerPrefix+2] = byte(Prepared) // the real state is in the mark
	le.PutUint32(b[i+8:], crc32.Checksum(b[i+12:], castagnoli))
	return b
}

var (
	completeMark = le.AppendUint32(nil, markComplete) // a header's mark, written by Commit
	voidMagic    = make([]byte, 4)                    // overwrites headerMagic when the extent is freed

	errNoHeader = errors.New("no extent header")
)

// headerLen returns the length of the header at the start of p, or errNoHeader if there is none. p must be at least
// headerPrefix bytes long.
func headerLen(p []byte) (int, error) {
	if le.Uint32(p) != headerMagic {
		return 0, errNoHeader
	}
	n := le.Uint32(p[12:])
	if n < recFixed || n > maxHeader-headerPrefix {
		return 0, fmt.Errorf("header with a record of %d bytes", n)
	}
	return headerPrefix + int(n), nil
}

// parseHeader verifies and decodes b, which must be exactly one header. It modifies b: the record's state is set
// according to the header's mark.
func parseHeader(b []byte) (target rfs.TargetID, key rfs.ShardKey, r record, err error) {
	if len(b) < headerPrefix+recFixed {
		return target, key, nil, errNoHeader
	}
	n, err := headerLen(b)
	if err != nil {
		return target, key, nil, err
	}
	if n != len(b) {
		return target, key, nil, fmt.Errorf("header of %d bytes: want %d", len(b), n)
	}
	if c := crc32.Checksum(b[12:], castagnoli); c != le.Uint32(b[8:]) {
		return target, key, nil, fmt.Errorf("header's checksum is %08x, want %08x", c, le.Uint32(b[8:]))
	}
	copy(target[:], b[32:])
	key = rfs.ShardKey{Inode: rfs.InodeID(le.Uint64(b[16:])), Stripe: le.Uint32(b[24:]), Shard: b[28]}
	if r, err = parseRecord(b[headerPrefix:]); err != nil {
		return target, key, nil, err
	}
	if le.Uint32(b[4:]) == markComplete {
		r.setState(Complete)
	}
	return target, key, r, nil
}

// orderOf returns the order of the smallest extent of at least n bytes.
func orderOf(n int) uint8 {
	if n <= blockSize {
		return 0
	}
	return uint8(bits.Len(uint((n - 1) / blockSize)))
}

// extentOrder returns the order of the smallest extent that fits both a payload and its header. Each block of an
// extent provides slotSize bytes of header space.
func extentOrder(payload, recLen int) uint8 {
	slots := (headerPrefix + recLen + slotSize - 1) / slotSize
	return max(orderOf(payload), orderOf(slots*blockSize))
}

// hasHeaders reports whether the store has format 1. The answer holds while the caller has the barrier.
func (s *Store) hasHeaders() bool { return s.journal.Load() == nil }

// writeHeader writes the header of a version. It does nothing in format 2.
func (s *Store) writeHeader(w *scratch, key rfs.ShardKey, r record) error {
	if !s.hasHeaders() {
		return nil
	}
	w.head = appendHeader(w.head[:0], s.id.Target, key, r)
	return s.patchHeader(r.extent(), 0, w.head)
}

// patchHeader writes p at offset off of an extent's header. It does nothing in format 2.
func (s *Store) patchHeader(e space.Extent, off int64, p []byte) error {
	if !s.hasHeaders() {
		return nil
	}
	head := s.segment(e.Segment).head
	defer s.dirty.add(head)
	if err := s.writeOver(head, p, int64(e.First.Start)*slotSize+off); err != nil {
		return s.writeFailed("write extent header", err)
	}
	return nil
}

// readHead reads p from g's head file at offset off. Lost blocks read as zeros.
func (s *Store) readHead(g *segment, p []byte, off int64) error {
	if err := g.head.read(off, p); !vfs.BadMedia(err) {
		return err
	}
	return s.readAround(g.head.name, p, off)
}

// scrubHeader writes the header of a version again if it differs from the index.
func (s *Store) scrubHeader(key rfs.ShardKey, r record) error {
	if !s.hasHeaders() {
		return nil
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	w.head = appendHeader(w.head[:0], s.id.Target, key, r)
	got, e := make([]byte, len(w.head)), r.extent()
	err := s.readHead(s.segment(e.Segment), got, int64(e.First.Start)*slotSize)
	if !s.hasHeaders() { // the conversion may have closed the file meanwhile
		return nil
	}
	if err != nil || bytes.Equal(got, w.head) {
		return diskError("read extent header", err)
	}
	defer s.lockKey(key).Unlock()
	s.barrier.RLock() // keeps a Sync from freeing the extent of a version that load finds live
	defer s.barrier.RUnlock()
	if err := s.load(w, key); err != nil {
		return err
	}
	if r = find(w.live, r.tag(), r.kind()); r == nil {
		return nil
	}
	return s.writeHeader(w, key, r)
}

// eachHeader calls f for each header in g's head file, in block order. It recognizes headers by their magic number
// alone, so f must validate them.
func (s *Store) eachHeader(g *segment, progress func(int64) error, f func(block uint32, head []byte) error) error {
	const chunk = 1 << 20
	buf := make([]byte, chunk+maxHeader)
	size := int64(s.segmentBlocks()) * slotSize
	for at := int64(0); at < size; at += chunk {
		part := buf[:min(chunk+maxHeader, size-at)]
		if err := s.readHead(g, part, at); err != nil {
			return diskError("read extent headers", err)
		}
		for off := 0; off < len(part) && off < chunk; off += slotSize {
			n, err := headerLen(part[off:])
			if errors.Is(err, errNoHeader) {
				continue
			}
			if err != nil || off+n > len(part) {
				n = headerPrefix // the length is wrong; f reports it
			}
			if err := f(uint32((at+int64(off))/slotSize), part[off:off+n]); err != nil {
				return err
			}
		}
		if err := progress(min(chunk, size-at)); err != nil {
			return err
		}
	}
	return nil
}
