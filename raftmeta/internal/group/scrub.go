package group

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
)

// The scrub finds damage before a second replica has some too.
//
// Each replica reads its tables from the disk, and checks their blocks. The leader then appends an empty entry, at
// which each replica computes a digest of its state. A replica that a majority contradicts counts as damaged. Releases
// without a scrub pass over that entry, as they do over a leader's first.
type scrub struct {
	digest   atomic.Pointer[digest]
	passed   atomic.Bool        // the tables were intact
	disputed atomic.Bool        // digests differ, and none has a majority
	cancel   context.CancelFunc // ends the work on the last digest; it belongs to the loop
}

// A digest is the SHA-256 of all keys and values of the state at an index.
type digest struct {
	Index uint64 // 0: there is none
	Sum   [sha256.Size]byte
}

const (
	scrubFirst = 10 * time.Minute // after the start
	scrubEvery = 24 * time.Hour
	scrubRate  = 16 << 20 // bytes a second
)

func (s *scrub) last() digest {
	if d := s.digest.Load(); d != nil {
		return *d
	}
	return digest{}
}

// pace waits for as long as the scrub may take for some bytes.
func pace(ctx context.Context, bytes uint64) bool {
	return pause.For(ctx, time.Duration(bytes)*(time.Second/scrubRate))
}

// scrubStore scrubs until the replica stops.
func (g *Group) scrubStore() {
	for rest := scrubFirst; pause.For(g.ctx, rest); rest = scrubEvery {
		if g.self.Load() != nil {
			g.scrubOnce()
		}
	}
}

func (g *Group) scrubOnce() {
	switch err := g.checkTables(); {
	case isDamage(err):
		g.noteDamage(err)
	case err == nil:
		g.scrub.passed.Store(true)
		if said := g.witness.load(); said.Alone || !said.Outvoted {
			g.acquit()
		}
	case g.ctx.Err() == nil:
		g.log.Warn("could not scrub the metadata store", "dir", g.cfg.Dir, "err", err)
	}
	g.call(g.ctx, func() {
		if g.leading && len(g.applied.Members) > 1 {
			_ = g.raft.Propose(nil) // if the leadership is moving, the next scrub compares
		}
	})
}

// acquit forgets the damage that an earlier run has found, which may have been a loose cable. A replica that was
// outvoted also needs another with the same digest.
func (g *Group) acquit() {
	if g.scrub.passed.Load() {
		g.healing.known.Store(g.healing.known.Load() && g.healing.damage.Load() != nil)
		g.witness.change(func(t *testimony) {
			t.Damaged = t.Damaged && g.healing.damage.Load() != nil
			t.Outvoted = t.Outvoted && t.Damaged
		})
	}
}

func (g *Group) checkTables() error {
	levels, err := g.db.SSTables()
	for _, t := range slices.Concat(levels...) {
		name := t.BackingSSTNum.String() + ".sst"
		err := checkTable(g.ctx, g.cfg.FS, g.cfg.FS.PathJoin(g.cfg.Dir, name))
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a compaction may have replaced it
			return fmt.Errorf("%s: %w", name, err)
		}
		if !pace(g.ctx, t.Size) {
			return g.ctx.Err()
		}
	}
	return err
}

// checkTable reads all blocks of a table, past the caches of Pebble and of the kernel.
func checkTable(ctx context.Context, fs vfs.FS, path string) error {
	f, err := fs.Open(path)
	if err != nil {
		return err
	}
	if fd := f.Fd(); fd != vfs.InvalidFd {
		_ = unix.Fadvise(int(fd), 0, 0, unix.FADV_DONTNEED) // without it the cached pages are checked
	}
	file, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	o := storeOptions(fs)
	o.EnsureDefaults()
	r, err := sstable.NewReader(ctx, file, o.MakeReaderOptions())
	if err != nil {
		_ = file.Close() // it was only read
		return err
	}
	defer r.Close()
	return r.ValidateBlockChecksums()
}

// beginDigest computes and compares the digest of the present state in the background. The pipeline is empty.
func (g *Group) beginDigest() {
	if g.scrub.cancel != nil {
		g.scrub.cancel()
	}
	ctx, cancel := context.WithCancel(g.ctx)
	g.scrub.cancel = cancel
	v, index := g.machine.View(), g.applied.Index
	g.wg.Go(func() {
		d, err := digestOf(ctx, v, index)
		if v.Close(); err == nil { // damage has gone to readFailed
			g.scrub.digest.Store(&d)
			g.compareDigest(ctx, d)
		}
	})
}

func digestOf(ctx context.Context, v View, index uint64) (_ digest, err error) {
	var body []byte
	h := sha256.New()
	for at := v.First(); at != nil; {
		if body, _, at, err = v.Chunk(at, body[:0]); err != nil {
			return digest{}, err
		}
		if h.Write(body); !pace(ctx, uint64(len(body))) {
			return digest{}, ctx.Err()
		}
	}
	return digest{index, [sha256.Size]byte(h.Sum(nil))}, nil
}

// compareDigest asks for the others' digests until the next one begins, since they may be slower or away.
func (g *Group) compareDigest(ctx context.Context, own digest) {
	for again := (pause.Growing{First: time.Second, Last: time.Hour}); pause.For(ctx, again.Next()); {
		s := g.survey(ctx)
		outvoted, disputed := s.compare(own)
		if outvoted {
			g.witness.change(func(t *testimony) { t.Outvoted = true })
			g.noteDamage(fmt.Errorf("its state at entry %d differs from the majority's", own.Index))
			return
		}
		if disputed || s.count(func(f finding) bool { return f.Digest == own }) > 0 || len(s.voters) == 1 {
			if g.scrub.disputed.Store(disputed); !disputed { // silence ends no dispute
				g.acquit()
			}
		}
	}
}
