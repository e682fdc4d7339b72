package client

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/internal/base/zerocopy"
	"rfs/internal/diskcache"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// A cache on the node's disk stores files in pieces of 1 MiB. Nothing there is ever invalidated. Instead, a piece's
// key includes the version of its file, which the client knows only while it has the file's lease and nobody writes:
//
//	learn          a grant's attributes become the version, unless the file was open for writing here
//	drop           a recall ends the version, before the other client writes
//	readPieces     reads the pieces of the version from the disk, and fetches missing ones by the usual way
//
// Sealed objects get no keys of their own, although clones could then share pieces. The reason is that an object is
// written in place again once its other references are gone.

const pieceSize = diskcache.MaxPiece

// A version identifies the content of a file.
type version struct {
	sum    [sha256.Size]byte
	former [sha256.Size]byte // the sum without Attr.Content, under which the cache may have pieces, too
	size   int64
}

// A diskVersion holds the version under which the cache has a file's pieces. The file's mu guards it.
//
// Invariant: there is a version only while the client has the file's lease, and has not opened the file for writing.
type diskVersion struct {
	version *version
	written bool // the file was opened for writing here, so attributes in flight may be stale
}

// current returns the version, or nil if reads must bypass the cache.
func (d *diskVersion) current() *version { return d.version }

// drop ends the version, because the lease has ended.
func (d *diskVersion) drop() { d.version = nil }

// diskCache is the state of the disk cache that all files share.
type diskCache struct {
	store atomic.Pointer[diskcache.Store]

	mu     sync.Mutex // may be taken inside an inode's mu
	losses map[rfs.PoolID]losses
}

// UseDiskCache enables the disk cache for files that are opened from now on, also after the session is renewed. It is
// meant for rfs's own mount, which closes the store.
func (fs *FS) UseDiskCache(s *diskcache.Store) {
	fs.disk.store.Store(s)
	for _, p := range fs.Map().Pools { // start the wait of resendTime now, not at the first read
		fs.lossesOf(p.ID)
	}
}

// learn derives the version from the attributes of a grant. It is called after fileLease.setMode, with mu held.
//
// From cluster version 7 on, Attr.Content identifies the bytes, whatever happens to the file's names and permissions.
// Where it is missing, Attr.Change is used. The times are part of the version for two reasons: a session changes files
// in its delegated directories without raising Change, and a restored backup repeats both numbers. Before version 3
// there is no version, because a writer that died may have left no trace.
func (d *diskVersion) learn(st *fileState, res *attr.OpenResult) {
	fs, a := st.fs, &res.Attr
	if fs.disk.store.Load() == nil {
		return
	}
	// If a later grant or recall has overtaken this grant, leave the version unchanged.
	if d.written = d.written || st.opens.Writers() > 0; !d.written && st.grants.Number != res.Grant {
		return
	}
	d.version = nil
	m := fs.Map()
	if d.written || !st.grants.Cached() || !m.Has(placement.Version3) || a.Change < st.size.Change() || !isAtRest(a) {
		return
	}
	_, id := attr.SnapshotOf(a.Inode) // a snapshot shares cached pieces with the original file
	sum := func(change uint64, ctime int64) [sha256.Size]byte {
		b := append(make([]byte, 0, 96), m.ClusterID[:]...)
		for _, n := range [...]int64{int64(id), int64(a.Place.Pack), int64(change), a.Btime, a.Mtime, ctime, a.Size} {
			b = binary.LittleEndian.AppendUint64(b, uint64(n))
		}
		return sha256.Sum256(b)
	}
	former := sum(a.Change, a.Ctime)
	d.version = &version{former, former, a.Size}
	if a.Content != 0 && m.Has(placement.Version7) {
		d.version.sum = sum(a.Content, 0)
	}
}

// isAtRest reports whether a file has no writer, and no change that one has left unfinished.
func isAtRest(a *attr.Attr) bool { return !a.Writers && len(a.Trims) == 0 && a.Filled.Unsure <= 0 }

// Bytes can also change without a writer: targets lose writes in a power failure, or the metadata is restored from a
// backup while the targets have later bytes. The map shows both, so keys also include the count of a pool's losses.
// Writers resend lost bytes without telling the service. The cache therefore accepts no piece for some time after a
// loss.

// resendTime is longer than a writer needs to hear of a loss and to send its bytes again, or to lose its session.
const resendTime = time.Minute

// losses says how often a pool has lost writes.
type losses struct {
	count uint64    // rises with each loss
	since time.Time // when the client first saw this count; zero if count is 0
	epoch rfs.Epoch // of the map from which count was computed
}

// lossesOf returns the losses of a pool according to the newest map.
func (fs *FS) lossesOf(id rfs.PoolID) losses {
	d := &fs.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	m, l := fs.Map(), d.losses[id]
	if p := m.Pool(id); p != nil && l.epoch != m.Epoch {
		var count uint64
		for i := range p.Slots {
			count += uint64(p.Slots[i].Lost.End) + uint64(p.Slots[i].Epoch/placement.EpochLeap)
		}
		if l.epoch = m.Epoch; count != l.count {
			l.count, l.since = count, time.Now()
		}
		if d.losses == nil {
			d.losses = map[rfs.PoolID]losses{}
		}
		d.losses[id] = l
	}
	return l
}

// unsettled returns how much longer writers may resend lost bytes. It is not positive once that time is over.
func (l losses) unsettled() time.Duration {
	if l.since.IsZero() {
		return 0
	}
	return resendTime - time.Since(l.since)
}

// noteLosses records the pool's count of losses in a new handle. After another loss the handle bypasses the cache,
// because its read-ahead may be from before that loss.
func (f *File) noteLosses() {
	if fs := f.ino.fs; fs.disk.store.Load() != nil {
		f.losses = fs.lossesOf(f.ino.layout.Pool).count
	}
}

// pieces is one version of a file in the cache.
type pieces struct {
	*version
	store  *diskcache.Store
	losses losses
}

// pieces returns the file's pieces, and whether the handle may use them now. The inode's mu is not held.
func (f *File) pieces() (ps pieces, ok bool) {
	ino := f.ino
	if ps.store = ino.fs.disk.store.Load(); ps.store == nil {
		return ps, false
	}
	ino.mu.Lock()
	if ino.shortEnd() >= ino.size.Now() { // otherwise the last piece would end in zeros
		ps.version = ino.disk.current()
	}
	ino.mu.Unlock()
	ps.losses = ino.fs.lossesOf(ino.layout.Pool)
	return ps, ps.version != nil && ps.losses.count == f.losses && ino.fs.leaseHolds()
}

// renewalCheck is the interval at which leasedPieces looks for the renewal of the session's lease.
const renewalCheck = 100 * time.Millisecond

// leasedPieces is like pieces, but waits while only a late renewal of the session's lease stands in the way.
func (f *File) leasedPieces(ctx context.Context) (pieces, bool, error) {
	for {
		if ps, ok := f.pieces(); ok || ps.version == nil || ps.losses.count != f.losses {
			return ps, ok, nil
		}
		if err := cmp.Or(f.Confirm(ctx), work.Pause(ctx, renewalCheck, nil)); err != nil {
			return pieces{}, false, err
		}
	}
}

// at returns the piece that contains off, and the piece's start offset.
func (ps *pieces) at(off int64) (diskcache.Piece, int64) {
	start := off - off%pieceSize
	keyOf := func(sum []byte) diskcache.Key {
		b := binary.LittleEndian.AppendUint64(append(make([]byte, 0, 48), sum...), ps.losses.count)
		key := sha256.Sum256(binary.LittleEndian.AppendUint64(b, uint64(start)))
		return diskcache.Key(key[:])
	}
	key := keyOf(ps.sum[:])
	if ps.former != ps.sum && !ps.store.Has(key) {
		if former := keyOf(ps.former[:]); ps.store.Has(former) {
			key = former
		}
	}
	return diskcache.Piece{Key: key, Size: int(min(ps.size-start, pieceSize))}, start
}

// usesDisk reports whether the handle's reads go through the cache.
func (f *File) usesDisk() bool {
	ps, ok := f.pieces()
	return ok && ps.store.Problem() == nil
}

// checkEnd runs before a read. If the targets have lost writes, it checks that they still have the file's end. It
// skips the check if the file's last piece is cached, because the read that cached it made the check after the last
// loss.
func (f *File) checkEnd(ctx context.Context) error {
	if ps, ok := f.pieces(); ok && ps.losses.count > 0 && ps.size > 0 {
		if last, _ := ps.at(ps.size - 1); ps.store.Has(last.Key) {
			return nil
		}
	}
	return f.ino.repair.checkEnd(ctx, toRead)
}

// readPieces is like fetch, but uses the cache. It fetches adjacent parts that the cache cannot serve in one call.
func (f *File) readPieces(ctx context.Context, ps *pieces, p []byte, off int64, to zerocopy.Dest) error {
	rest := 0 // p[rest:] is not filled yet
	for at := 0; at < len(p); {
		part := p[at:][:inPiece(off+int64(at), off+int64(len(p)))]
		got, buf := f.readPiece(ctx, ps, off+int64(at), len(part), false)
		if buf == nil {
			at += len(part)
			continue
		}
		if to.Loan != nil && len(part) == len(p) {
			to.Loan.Add(got, buf)
		} else {
			copy(part, got)
		}
		buf.Release()
		if rest < at {
			if err := f.fetch(ctx, p[rest:at], off+int64(rest), ps.size, zerocopy.Dest{Region: to.Region}); err != nil {
				return err
			}
		}
		at += len(part)
		rest = at
	}
	if rest == len(p) {
		return nil
	} else if rest > 0 { // the start was copied to p, and the caller cannot take only the rest by reference
		to.Loan = nil
	}
	return f.fetch(ctx, p[rest:], off+int64(rest), ps.size, to)
}

// errChanged says that fetched bytes may not belong to the expected version of the file.
var errChanged = errors.New("the file may have changed")

// readPiece is diskcache.Store.Read for n bytes at off, which lie in one piece.
func (f *File) readPiece(ctx context.Context, ps *pieces, off int64, n int, insist bool) ([]byte, *diskcache.Buffer) {
	piece, start := ps.at(off)
	r := diskcache.Request{Piece: piece, Off: int(off - start), Len: n, Insist: insist}
	if ps.losses.unsettled() > 0 {
		return ps.store.Read(ctx, r, nil)
	}
	return ps.store.Read(ctx, r, func(p []byte) error {
		// Doubtful bytes stay out, because a repair may yet bring the right ones back.
		fetch := func() error { return f.fetch(ctx, p, start, ps.size, zerocopy.Dest{}) }
		if err := f.ino.guarded(ctx, start, len(p), fetch); err != nil {
			return err
		}
		now, ok := f.pieces()
		if !ok && insist {
			now, ok, _ = f.leasedPieces(ctx) // warmPiece finds the error again
		}
		if !ok || *now.version != *ps.version {
			return errChanged
		}
		return nil
	})
}

// flushTime bounds how long Warm waits for the disk.
const flushTime = 30 * time.Second

// Warm reads the pieces that contain the n bytes at off into the cache, which evicts others if it must. It returns how
// many of these bytes the cache has afterwards. It is for rfs's own mount.
func (f *File) Warm(ctx context.Context, off, n int64) (kept int64, err error) {
	ps, ok, err := f.settledPieces(ctx)
	if !ok {
		return 0, err
	}
	end := min(off+n, ps.size)
	for at := off; at < end && ok && err == nil; at += inPiece(at, end) {
		ok, err = f.warmPiece(ctx, &ps, at, func([]byte) {})
	}
	flush, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	_ = ps.store.Flush(flush) // a failure shows as a lower count below
	for at := off; at < end; at += inPiece(at, end) {
		if piece, _ := ps.at(at); ps.store.Has(piece.Key) {
			kept += inPiece(at, end)
		}
	}
	return kept, err
}

// WarmPiece is Warm for the piece at an offset, but does not wait for the disk. If the cache accepts the piece or has
// it already, WarmPiece calls use. The bytes are valid until use returns, and had says that they were cached before.
// From now on the handle does not read ahead, because other nodes read the following pieces and the neighbours in a
// pack. It is for rfs's own mount.
func (f *File) WarmPiece(ctx context.Context, off int64, use func(p diskcache.Piece, b []byte, had bool)) error {
	f.exact.Store(true)
	ps, ok, err := f.settledPieces(ctx)
	if !ok || off < 0 || off >= ps.size {
		return err
	}
	piece, _ := ps.at(off)
	had := ps.store.Has(piece.Key)
	_, err = f.warmPiece(ctx, &ps, off, func(b []byte) { use(piece, b, had) })
	return err
}

// settledPieces is like leasedPieces, but after a loss it first waits until the cache accepts new pieces again.
func (f *File) settledPieces(ctx context.Context) (pieces, bool, error) {
	ps, ok, err := f.leasedPieces(ctx)
	if err != nil {
		return ps, false, err
	}
	if ok && ps.losses.unsettled() > 0 {
		if err := work.Pause(ctx, ps.losses.unsettled(), nil); err != nil {
			return ps, false, err
		}
	}
	if err := cmp.Or(f.usable(OpenRead), f.checkEnd(ctx), f.Confirm(ctx)); err != nil {
		return ps, false, err
	}
	return f.leasedPieces(ctx)
}

// warmPiece reads the piece at an offset into the cache. If the cache accepts it or has it already, warmPiece calls
// use and returns true.
func (f *File) warmPiece(ctx context.Context, ps *pieces, off int64, use func([]byte)) (bool, error) {
	ctx, done := f.ino.fs.work.Call(ctx)
	defer done()
	piece, start := ps.at(off)
	if b, buf := f.readPiece(ctx, ps, start, piece.Size, true); buf != nil {
		defer buf.Release()
		use(b)
		return true, nil
	}
	// Read the bytes normally, to find out whether the file or the cache caused the failure.
	if _, err := f.ReadAt(ctx, make([]byte, piece.Size), start); !errors.Is(err, io.EOF) {
		return false, err
	}
	return false, nil
}

// inPiece returns how many bytes of the range [off, end) lie in the piece that contains off.
func inPiece(off, end int64) int64 { return min(end-off, pieceSize-off%pieceSize) }
