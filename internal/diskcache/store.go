package diskcache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/observe/metrics"
)

// MaxPiece is the largest size of a piece in bytes.
const MaxPiece = 1 << 20

// A Key identifies the content of a piece. Different contents must never have the same key.
type Key [16]byte

// A Piece is the unit that the store keeps.
type Piece struct {
	Key  Key
	Size int // 1 to MaxPiece
}

// Config says where a store is.
type Config struct {
	// Dir opens the directory. The store calls it again after a failure.
	Dir func() (Dir, error)
	// Name is the directory's name in logs and in Status.
	Name string
	// Size is the maximum disk space that the store uses, in bytes.
	Size int64
	Log  *slog.Logger // default: none
	// After, if set, is closed when another process has released the directory. Open does not wait then.
	After <-chan struct{}
}

const (
	// openTime and closeTime bound how long Open and Close wait for the disk.
	openTime, closeTime = 10 * time.Second, 5 * time.Second
	// restTime is how long the store avoids the disk after a failure or a timeout.
	restTime = 10 * time.Second
)

var (
	errOpening = errors.New("the index is still being read")
	errHangs   = errors.New("the disk does not answer in time")
	errClosed  = errors.New("the cache is closed")
)

// A Store is a cache on one disk. It is safe for concurrent use. A failing disk causes only cache misses.
type Store struct {
	atDisk      chan struct{} // a semaphore that limits concurrent disk reads
	cfg         Config
	segmentSize int64
	stop        context.CancelFunc
	wake        chan struct{} // signals the writer that a job is queued; capacity 1
	ended       chan struct{} // closed when the writer has ended
	unpublish   func()

	mu        sync.Mutex // guards all below; never held during a call to the disk
	down      error      // why the directory is not open; nil if it is
	overdue   int        // reads that have timed out and are still running
	restEnd   time.Time  // the disk is not read before this time
	far       bool       // the last read had to wait for the disk
	index     map[Key]pieceAddr
	segments  map[uint32]*segment
	arriving  map[Key]*arrival // pieces that are being fetched, or wait for the disk
	queue     queue
	admission admission
	counts    Counts
}

// A pieceAddr is where a piece lies.
type pieceAddr struct {
	segment, off uint32
	round        uint32 // the segment's round in which the piece was last read
}

// A segment is a data file of pieces, together with its index file.
type segment struct {
	number uint32
	data   File
	keys   []Key // the pieces written to it; some may have been dropped or moved since
	cost   int64
	use
}

// Counts say what a store has done since Open. Hit, Missed and Written are bytes.
type Counts struct {
	Hit     int64 `json:"hit_bytes"`
	Missed  int64 `json:"missed_bytes"`
	Written int64 `json:"written_bytes"`
	Evicted int64 `json:"evicted_pieces"`
	Damaged int64 `json:"damaged_pieces"`
	Faults  int64 `json:"disk_faults"` // the disk has failed, was full, or was too slow
}

// Status describes a store.
type Status struct {
	Dir     string `json:"dir"`
	Problem string `json:"problem,omitempty"` // why it is not used, or not filled
	Size    int64  `json:"size"`
	Used    int64  `json:"used"`
	Pieces  int    `json:"pieces"`
	Counts
}

// Open returns a store after its first attempt to read the index. If that has failed, the store keeps trying in the
// background.
func Open(cfg Config) *Store {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler)).With("dir", cfg.Name)
	ctx, stop := context.WithCancel(context.Background())
	s := &Store{
		cfg: cfg, segmentSize: min(max(cfg.Size/512, min(cfg.Size/16, 4<<20)), 1<<30), stop: stop, atDisk: make(chan struct{}, maxReads),
		wake: make(chan struct{}, 1), ended: make(chan struct{}), down: errOpening, arriving: map[Key]*arrival{},
	}
	s.admission.clock = apart * s.segmentSize // start later than the last use (0) of segments loaded from disk
	s.unpublish = metrics.AddSource(s.measure)
	tried := make(chan struct{}, 1)
	if cfg.After != nil {
		go func() {
			_ = pause.Await(ctx, cfg.After) // run also ends a store that is closed
			s.run(ctx, tried)
		}()
		return s
	}
	go s.run(ctx, tried)
	pause.Until(ctx, openTime, tried)
	return s
}

// Close writes the queued pieces and releases the directory.
func (s *Store) Close() {
	s.unpublish()
	s.stop()
	pause.Until(context.Background(), closeTime, s.ended)
}

// Problem returns why the store is not used now, or nil.
func (s *Store) Problem() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problem()
}

// problem is Problem with mu held.
func (s *Store) problem() error {
	if s.down == nil && (s.overdue > 0 || time.Now().Before(s.restEnd)) {
		return errHangs
	}
	return s.down
}

// Has reports whether the store has a piece. A Read may still find it damaged.
func (s *Store) Has(key Key) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.index[key]
	return ok
}

// Status returns the state of the store.
func (s *Store) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := Status{Dir: s.cfg.Name, Size: s.cfg.Size, Used: s.admission.used, Pieces: len(s.index), Counts: s.counts}
	switch err := s.problem(); {
	case err != nil:
		st.Problem = err.Error()
	case s.limit() < s.cfg.Size:
		st.Problem = "the disk is full: free some space, or lower cache_size"
	case time.Now().Before(s.queue.restEnd):
		st.Problem = "the disk writes too slowly, so that the cache is not filled"
	}
	return st
}

func (s *Store) measure(emit metrics.Emit) {
	st, up := s.Status(), 1.0
	if st.Problem != "" {
		up = 0
	}
	emit("rfs_cache_up", up, st.Dir)
	for kind, n := range map[string]int64{"size": st.Size, "used": st.Used} {
		emit("rfs_cache_space_bytes", float64(n), st.Dir, kind)
	}
	for kind, n := range map[string]int64{"hit": st.Hit, "missed": st.Missed, "written": st.Written} {
		emit("rfs_cache_bytes_total", float64(n), st.Dir, kind)
	}
	for event, n := range map[string]int64{"evicted": st.Evicted, "damaged": st.Damaged, "disk_fault": st.Faults} {
		emit("rfs_cache_events_total", float64(n), st.Dir, event)
	}
}

// Flush waits until the pieces that were fetched so far are written.
func (s *Store) Flush(ctx context.Context) error {
	return s.await(ctx, func(*writer) error { return nil })
}

// Drop removes all pieces.
func (s *Store) Drop(ctx context.Context) error { return s.await(ctx, (*writer).dropAll) }

// await queues a job for the writer and waits for its result.
func (s *Store) await(ctx context.Context, do func(*writer) error) error {
	done := make(chan error, 1)
	s.mu.Lock()
	s.push(job{do, func(err error) { done <- err }})
	s.mu.Unlock()
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("the cache in %s: %w", s.cfg.Name, err)
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
