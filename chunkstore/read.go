package chunkstore

import (
	"errors"
	"fmt"

	"rfs"
)

// ErrGone means that a version asked for by its tag is not stored, or not any more.
var ErrGone = errors.New("version is not stored")

// A CorruptError names a block on disk whose checksum does not match, or that cannot be read although the disk works.
// Shard and Block are set only for a wrong checksum. It unwraps to rfs.ErrCorrupt.
type CorruptError struct {
	Key    rfs.ShardKey
	Tag    rfs.Tag
	Kind   Kind
	Shard  uint8  // Key.Shard, or a data shard if the block is in an overlay at a parity target
	Block  uint32 // block number within Shard
	Path   string // the segment's file
	Offset int64  // the block's offset in the file at Path

	unreadable error // the disk's error, or nil for a wrong checksum
}

func (e *CorruptError) Error() string {
	if e.unreadable != nil {
		return fmt.Sprintf("chunkstore: %v %v %v: bad sector at offset %d: %v", e.Key, e.Tag, e.Kind, e.Offset, e.unreadable)
	}
	return fmt.Sprintf("chunkstore: %v %v %v: block %d of shard %d, %s offset %d: %v",
		e.Key, e.Tag, e.Kind, e.Block, e.Shard, e.Path, e.Offset, rfs.ErrCorrupt)
}

func (e *CorruptError) Unwrap() error { return rfs.ErrCorrupt }

// Is matches the disk's error for a block that cannot be read.
func (e *CorruptError) Is(target error) bool { return errors.Is(e.unreadable, target) }

// ReadAt is a range of a shard to read.
type ReadAt struct {
	// If Exact is not zero, Read returns the Full version with this tag, in any state and without overlays. Otherwise
	// Read merges all complete versions.
	Exact  rfs.Tag
	Off, N uint32   // offset and length within the shard, in bytes
	CRCs   []uint32 // optional buffer for ReadResult.CRCs
}

func (at *ReadAt) check(key rfs.ShardKey, dst []byte) error {
	if int(at.N) > len(dst) || at.Off > maxShard || at.N > maxShard {
		return fmt.Errorf("chunkstore: read %v: %d bytes at %d into %d: %w", key, at.N, at.Off, len(dst), rfs.ErrInvalid)
	}
	return nil
}

// ReadResult describes the bytes that Read returned.
type ReadResult struct {
	Tag  rfs.Tag // the highest complete version merged
	Base rfs.Tag // the Full version below it; if zero, the overlays were applied to zeros
	// Length is the offset at which the shard's data ends, counting incomplete overlays too. All bytes beyond it are
	// zeros.
	Length uint32
	// N is the number of bytes in dst: as many as asked for, or up to Length.
	N int
	// CRCs has a checksum for each block that the N bytes touch. For a partly read block it covers only the bytes
	// read. The slice reuses ReadAt.CRCs if that is large enough.
	CRCs []uint32
	// Unresolved is set if incomplete versions could change the range, and is the highest of their tags. In that case
	// nothing was read.
	Unresolved rfs.Tag
}

// Read reads a range of a shard into dst, which must hold at.N bytes. It verifies each block that it reads from the
// disk, and returns a *CorruptError for a bad one. A shard that was never written reads as empty, with Length 0. Read
// returns ErrGone if at.Exact names a version that is not stored.
//
// Read does not lock the shard, so a version may be superseded and its extent reused during the read. The checksums
// detect this, because they cover a block's identity as well as its content, and Read starts again.
func (s *Store) Read(key rfs.ShardKey, at ReadAt, dst []byte) (ReadResult, error) {
	if err := at.check(key, dst); err != nil {
		return ReadResult{}, err
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	var res ReadResult
	err := s.readOptimistic(w, key, func() (err error) {
		res, err = s.read(w, key, at, dst)
		return err
	})
	if err != nil {
		return ReadResult{}, err
	}
	s.countRead(res.N)
	return res, nil
}

func (s *Store) countRead(bytes int) {
	s.stats.reads.Add(1)
	s.stats.readBytes.Add(int64(bytes))
}

// readOptimistic loads the shard's records and calls read. If a checksum fails and the version has been dropped or
// replaced meanwhile, it reloads the records and retries.
func (s *Store) readOptimistic(w *scratch, key rfs.ShardKey, read func() error) error {
	if err := s.beginRead(w, key); err != nil {
		return err
	}
	return s.endRead(w, key, read(), read)
}

// beginRead loads the shard's records, from the record cache if they are there.
func (s *Store) beginRead(w *scratch, key rfs.ShardKey) error {
	if err := s.usable(); err != nil {
		return err
	}
	if w.changes, w.cached = s.records.of(key).get(w, key); w.cached {
		w.split()
	} else if err := s.load(w, key); err != nil {
		return err
	}
	w.dropFetches()
	w.unsummedBase, w.bypass = w.lacksSums(), !w.cached && s.OnDisk() && s.recent.add(key)
	return nil
}

// lacksSums reports whether the shard has a base whose checksums have not been read.
func (w *scratch) lacksSums() bool {
	b := base(w.live)
	return b != nil && b.sumsUnread()
}

// endRead takes the result of a read's first attempt, and makes the retries of readOptimistic.
func (s *Store) endRead(w *scratch, key rfs.ShardKey, err error, retry func() error) error {
	for ; ; err = retry() {
		if err == nil && (!w.cached || w.unsummedBase && !w.lacksSums()) {
			s.records.of(key).put(w, key, w.changes) // after the read, so that the cache gets the checksums, too
		}
		bad, corrupt := errors.AsType[*CorruptError](err)
		if !corrupt {
			return err
		}
		seq := find(w.all, bad.Tag, bad.Kind).seq()
		if err := s.load(w, key); err != nil {
			return err
		}
		r, lost := s.findAny(w, key, bad.Tag, bad.Kind)
		if lost != nil {
			return lost
		}
		if r != nil && r.seq() == seq {
			s.stats.crcFailures.Add(1)
			s.log.Error("block has a wrong checksum or cannot be read", "err", err)
			return err
		}
	}
}

// findAny looks up a record of the shard, even a superseded one. If necessary, it loads the older records that w
// lacks.
func (s *Store) findAny(w *scratch, key rfs.ShardKey, tag rfs.Tag, kind Kind) (record, error) {
	r := find(w.all, tag, kind)
	if r != nil || !w.fromBase {
		return r, nil
	}
	if err := s.loadAll(w, key); err != nil {
		return nil, err
	}
	return find(w.all, tag, kind), nil
}

func (s *Store) read(w *scratch, key rfs.ShardKey, at ReadAt, dst []byte) (ReadResult, error) {
	res, err := s.planRead(w, key, at, dst)
	if err == nil {
		err = s.fetchPlanned(w, key)
	}
	if err == nil {
		err = s.finishRead(w, key, at.Off, dst, &res)
	}
	return res, err
}

// planRead plans the fetches of a Read, and returns its result but for the CRCs.
func (s *Store) planRead(w *scratch, key rfs.ShardKey, at ReadAt, dst []byte) (ReadResult, error) {
	res := ReadResult{CRCs: at.CRCs[:0]}
	recs := w.live
	if !at.Exact.IsZero() {
		r, err := s.findAny(w, key, at.Exact, Full)
		if err != nil {
			return res, err
		}
		if r == nil {
			return res, fmt.Errorf("chunkstore: read %v %v: %w", key, at.Exact, ErrGone)
		}
		w.exact[0] = r
		recs = w.exact[:]
		res.Tag, res.Base, res.Length = at.Exact, at.Exact, r.length()
	} else {
		res.summarize(recs, key.Shard, at.Off, at.Off+at.N)
		if !res.Unresolved.IsZero() {
			return res, nil
		}
	}
	end := min(at.Off+at.N, res.Length)
	if end <= at.Off {
		return res, nil
	}
	res.N = int(end - at.Off)
	w.compose(recs, key.Shard, at.Off, end, res.Base)
	w.fillGaps(at.Off, end)
	w.merged = recs
	return res, s.planFragments(w, key, recs, at.Off, dst[:res.N])
}

// finishRead completes dst and res after the planned fetches.
func (s *Store) finishRead(w *scratch, key rfs.ShardKey, off uint32, dst []byte, res *ReadResult) error {
	if dst = dst[:res.N]; res.N == 0 {
		return nil
	}
	if err := s.applyPatches(w, key, w.merged, off, dst, nil); err != nil {
		return err
	}
	res.CRCs = w.checksums(res.CRCs, key, key.Shard, w.merged, off, dst)
	return nil
}

// ReadVersion reads the unmerged payload of one version, complete or not, into dst, which must be large enough. It
// returns the version with its CRCs, and the payload's length. It returns ErrGone if there is no such version.
func (s *Store) ReadVersion(key rfs.ShardKey, tag rfs.Tag, kind Kind, dst []byte) (Version, int, error) {
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	var v Version
	err := s.readOptimistic(w, key, func() error {
		r, err := s.findAny(w, key, tag, kind)
		if err != nil {
			return err
		}
		if r == nil {
			return fmt.Errorf("chunkstore: read %v %v %v: %w", key, tag, kind, ErrGone)
		}
		if int(r.payload()) > len(dst) {
			return fmt.Errorf("chunkstore: read %v %v %v: %d bytes into %d: %w", key, tag, kind, r.payload(), len(dst), rfs.ErrInvalid)
		}
		err = s.readPayload(key, r, dst)
		v = r.version()
		return err
	})
	if err != nil {
		return Version{}, 0, err
	}
	s.countRead(int(v.payload))
	return v, int(v.payload), nil
}

// readPayload fills dst with the payload of r, and checks it.
func (s *Store) readPayload(key rfs.ShardKey, r record, dst []byte) error {
	return eachSource(key, r, dst, s.readPieces)
}

// eachSource calls f for each source of r that has payload. It passes the source's first and last block, and its slice
// of the payload.
func eachSource(key rfs.ShardKey, r record, payload []byte, f func(key rfs.ShardKey, r record, src source, first, last uint32, p []byte) error) error {
	first := 0
	if r.kind() == Full {
		first = -1
	}
	for i := first; i < r.segments(); i++ {
		src := r.source(key, i)
		if src.CRCs() == 0 {
			continue
		}
		if err := f(key, r, src, src.Off/blockSize, (src.End()-1)/blockSize, payload[src.pos:][:src.Len]); err != nil {
			return err
		}
	}
	return nil
}
