package chunkstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sync/singleflight"

	"rfs"
	"rfs/chunkstore/internal/space"
	"rfs/internal/vfs"
)

const (
	minSegment = MaxPayload
	maxSegment = 1 << 30
	// MinCapacity is the minimum capacity of a target in bytes.
	MinCapacity = 8 * minSegment
)

// Options say how to format or open a target. Only Dir, ClusterID and TargetID
// have no default.
type Options struct {
	Dir string
	// FS is the file system of Dir; nil is the operating system's.
	FS vfs.FS
	// ClusterID and TargetID name the cluster and the target that the directory belongs to. Open refuses a directory
	// with different IDs. A zero ID matches any.
	ClusterID rfs.UUID
	TargetID  rfs.TargetID
	// Capacity limits the space for shards, in bytes, rounded down to whole segments. If it is 0, Format uses 95% of
	// the disk's available space, and Open uses the capacity that Format recorded.
	Capacity int64
	// Grow lets Open raise the recorded capacity to what Format would choose now, if Capacity is 0.
	Grow bool
	// SegmentSize is used only by Format. It is a multiple of 4 MiB up to 1 GiB. The default is 1 GiB, or at most an
	// eighth of a small Capacity.
	SegmentSize int64
	// Reserve is the part of Capacity that only repair, folding and deletion may use, in bytes. The default is 2% of
	// Capacity, but at least 64 MiB and at most an eighth of Capacity.
	Reserve int64
	// MinAvail is how many bytes must stay free on the disk, so that the index has room to grow. Put fails if fewer
	// are free. The default is 1% of the disk, at most 256 MiB. A negative value disables the check.
	MinAvail int64
	// NoDirect keeps the store from using O_DIRECT, except to verify what is on the disk.
	NoDirect bool
	// NoDiscard keeps the store from punching holes into freed space, and from trimming the device.
	NoDiscard bool
	// FlushInterval is the time between background Syncs, which reclaim freed space and limit how much must be
	// verified after a crash. The default is 5 s; a negative value disables them, and the discarding of freed space.
	FlushInterval time.Duration
	// Opens is the value of Store.Opens when the caller last opened the target, or 0 if that is unknown. A directory
	// with a lower count is an old copy, and does not count as clean.
	Opens uint64
	// Hold keeps superseded versions until Release (hold.go). A store without peers has no use for it.
	Hold bool
	// Upgrade makes Open call Store.Upgrade.
	Upgrade bool
	// IndexCache is the block cache of the index. By default all stores of the process share a 64 MiB cache.
	IndexCache *pebble.Cache
	// RecordCache is the memory for the records of recently read shards, in bytes. The default and minimum is 8 MiB,
	// enough for 4096 shards.
	RecordCache int64
	Log         *slog.Logger // nil: slog.Default()

	segmentFiles   int  // descriptors for segments; only tests set it
	maxChanged     int  // the bound of a change set
	noCheckpointer bool // the test takes the checkpointer's steps itself
}

func (o Options) withDefaults() Options {
	o.maxChanged = cmp.Or(o.maxChanged, maxChanged)
	o.segmentFiles = cmp.Or(o.segmentFiles, segmentFiles())
	o.FS = cmp.Or(o.FS, vfs.OS)
	o.FlushInterval = cmp.Or(o.FlushInterval, 5*time.Second)
	o.Log = cmp.Or(o.Log, slog.Default())
	return o
}

// Format makes Dir, which must be empty or missing, the directory of a target.
func Format(o Options) error {
	o = o.withDefaults()
	if o.ClusterID.IsZero() || o.TargetID.IsZero() {
		return fmt.Errorf("format %s: no cluster or target id: %w", o.Dir, rfs.ErrInvalid)
	}
	if err := o.FS.Mkdir(o.Dir); err != nil {
		return diskError("format "+o.Dir, err)
	}
	names, err := o.FS.List(o.Dir)
	if err != nil {
		return diskError("format "+o.Dir, err)
	}
	if names = slices.DeleteFunc(names, func(n string) bool { return n == "lost+found" }); len(names) > 0 {
		return fmt.Errorf("format %s: has %q: %w: give an empty directory, or empty this one if nothing in it is needed",
			o.Dir, names[0], ErrNotEmpty)
	}
	usage, err := o.FS.Usage(o.Dir)
	if err != nil {
		return diskError("format "+o.Dir, err)
	}
	id := Identity{Format: FormatVersion, Cluster: o.ClusterID, Target: o.TargetID, Capacity: cmp.Or(o.Capacity, defaultCapacity(usage.Avail)), SegmentSize: o.SegmentSize}
	if id.SegmentSize == 0 {
		for id.SegmentSize = maxSegment; id.SegmentSize > minSegment && id.SegmentSize*8 > id.Capacity; id.SegmentSize /= 2 {
		}
	}
	if id.SegmentSize%minSegment != 0 || id.SegmentSize < minSegment || id.SegmentSize > maxSegment {
		return fmt.Errorf("format %s: segments of %d bytes: want a multiple of %d up to %d: %w", o.Dir, id.SegmentSize, minSegment, maxSegment, rfs.ErrInvalid)
	}
	id.Capacity -= id.Capacity % id.SegmentSize
	if id.Capacity < MinCapacity {
		return fmt.Errorf("format %s: capacity of %d bytes: want %d or more: %w", o.Dir, id.Capacity, int64(MinCapacity), rfs.ErrInvalid)
	}
	return diskError("format "+o.Dir, format(o, id))
}

// format writes the identity file last. An interrupted format thus leaves a directory that does not count as a target,
// and that can be emptied and formatted again.
func format(o Options, id Identity) error {
	if err := o.FS.Mkdir(o.Dir + "/" + segmentsDir); err != nil {
		return err
	}
	if err := o.FS.Mkdir(o.Dir + "/" + indexDir); err != nil {
		return err
	}
	s := &Store{o: o, log: o.Log, down: make(chan struct{})}
	if err := s.openIndex(indexDir, true); err != nil {
		return err
	}
	if err := s.db.Close(); err != nil {
		return err
	}
	return writeIdentity(o, id)
}

// A Store is an open target directory. Its methods may be called from any goroutine.
//
// The lock order is: checkpoints.turn, flushing or keys[...], barrier, allocMu, dropMu or floorMu,
// changeSets.mu, then any other.
type Store struct {
	o     Options
	id    Identity
	log   *slog.Logger
	lock  io.Closer
	db    *pebble.DB
	files *vfs.FileCache // holds the descriptors of the segments
	queue *vfs.Queue

	// These are unused in format 1. The journal is set once, under the exclusive barrier.
	journal     atomic.Pointer[journal]
	sums        *blockFile
	checkpoints checkpoints

	recovery Recovery
	closedAt uint64 // the synced seq of the last clean close; 0: unknown
	opens    uint64
	failed   atomic.Pointer[error] // the first error that put the store out of service
	down     chan struct{}         // closed when such an error occurs
	closed   atomic.Bool
	sparse   bool // segments are not preallocated

	// keys are striped locks that serialize the changes of a shard. Put holds one while it writes the payload.
	keys [1024]sync.Mutex

	// barrier makes a Sync see each change entirely or not at all. A change holds it shared from before it takes its
	// seq until it has updated the index and the dirty marks. A Sync holds it exclusively, but only while it collects
	// what to flush.
	barrier sync.RWMutex
	seq     atomic.Uint64 // sequence number of the last change
	changes atomic.Uint64 // number of changes so far

	allocMu      sync.Mutex
	alloc        *space.Allocator
	largeLanes   int // the allocator's lanes for direct writes
	lastLane     int
	capacity     int64
	reserve      int64
	sinceProbe   int64 // bytes allocated since the disk's free space was last checked
	diskFull     bool  // the last check found less than MinAvail free
	noNewSegment bool  // adding a segment has failed since the last Sync

	growing atomic.Pointer[allocation] // is set while a holder of allocMu adds a segment

	// segs is replaced when a segment is added, under allocMu.
	segs atomic.Pointer[[]*segment]

	holeBytes atomic.Int64  // the sum of the segments' holes.bytes
	discards  atomic.Uint32 // a vfs.Discards

	// dropMu guards the extents and versions that a Sync is going to free.
	dropMu    sync.Mutex
	drops     []drop
	condemned map[[versionKeyLen]byte]struct{}    // index keys that the next or the running Sync deletes
	pending   int64                               // size in bytes of the dropped extents that are not free yet
	held      map[[versionKeyLen]byte]heldVersion // superseded versions that are not condemned yet
	holds     uint64                              // number of versions ever held
	heldBytes int64
	crowded   chan struct{} // signalled when held versions occupy too much space

	records *recordCache
	recent  recentShards
	bases   *baseHints

	floorMu sync.RWMutex
	floors  map[rfs.InodeID][]floor

	completed  completed
	unsettled  unsettled
	changeSets changeSets

	testing singleflight.Group // lets concurrent callers share one selfTest
	zeroMu  sync.Mutex         // held while lost blocks are zeroed, so that no writer erases another's data
	zeroed  bool               // a lost block has been zeroed

	group     syncGroup
	dirty     dirtySet      // the files that the next flush must sync
	flushing  chan struct{} // held during a flush
	flushed   uint64        // the value of changes at the last flush; only flush uses it
	flushedAt time.Time     // time of the last flush; only flush uses it
	flushSoon chan struct{} // wakes flusher early when many or large drops are queued
	stop      chan struct{}
	stopped   sync.WaitGroup

	stats counters
}

// A drop is an extent that the next Sync frees. If key is set, the extent belongs to a condemned version, which is
// still in the index because its successor may not be durable. The Sync that makes the successor durable deletes the
// key.
type drop struct {
	ext space.Extent
	key [versionKeyLen]byte // key[0] is 0 if the version is already deleted from the index
}

// Recovery is the state in which Open found the store.
type Recovery struct {
	// Clean is set if the last user closed the store; SameBoot if the machine has not restarted since.
	Clean    bool `json:"clean"`
	SameBoot bool `json:"same_boot"`
	// Verified is the number of versions that Open had to read because no Sync had covered them. Lost is how many of
	// these were damaged and dropped.
	Verified int `json:"verified"`
	Lost     int `json:"lost"`
	// OldCopy is set if the directory is older than Options.Opens says, which means that it was replaced by an old
	// copy.
	OldCopy bool `json:"old_copy"`
	// Cut is set if a segment or the checksums were found missing or truncated, so that part of the contents is lost.
	Cut bool `json:"cut"`
	// Clock is the highest hybrid logical clock value among the stored tags. In format 2, dropped ones may count.
	Clock uint64 `json:"-"`
}

// Open opens the directory of a target, and locks it against other processes.
func Open(o Options) (_ *Store, err error) {
	o = o.withDefaults()
	s := newStore(o)
	defer func() {
		if err != nil {
			_ = s.closeOffline() // keep the original error
		}
	}()
	if err = s.openFiles(); err != nil {
		return nil, err
	}
	if err = s.recover(); err != nil {
		return nil, err
	}
	if err = s.markOpen(); err != nil {
		return nil, err
	}
	if o.Grow && o.Capacity == 0 {
		s.grow()
	}
	s.log.Info("target opened", "id", s.id.Target, "format", s.id.Format, "clean", s.recovery.Clean, "same_boot", s.recovery.SameBoot,
		"used", s.alloc.Used()*blockSize, "capacity", s.capacity, "verified", s.recovery.Verified, "lost", s.recovery.Lost)
	if o.Upgrade {
		if err = s.Upgrade(); err != nil {
			return nil, err
		}
	}
	if !o.noCheckpointer {
		s.stopped.Go(s.checkpointer)
	}
	s.examineDiscards()
	if o.FlushInterval > 0 {
		s.stopped.Go(s.flusher)
		s.stopped.Go(s.discardFreed)
	}
	return s, nil
}

func newStore(o Options) *Store {
	s := &Store{
		o: o, log: o.Log.With("target", o.Dir), records: newRecordCache(o.RecordCache), bases: new(baseHints),
		condemned: map[[versionKeyLen]byte]struct{}{}, held: map[[versionKeyLen]byte]heldVersion{}, crowded: make(chan struct{}, 1), floors: map[rfs.InodeID][]floor{},
		flushSoon: make(chan struct{}, 1), stop: make(chan struct{}), files: vfs.NewFileCache(o.FS, o.segmentFiles),
		down: make(chan struct{}), flushing: make(chan struct{}, 1), unsettled: unsettled{versions: map[[versionKeyLen]byte]struct{}{}},
		checkpoints: checkpoints{turn: make(chan struct{}, 1), due: make(chan struct{}, 1)},
	}
	s.segs.Store(new([]*segment))
	return s
}

// openFiles opens the directory, the segments, the log and the index.
func (s *Store) openFiles() (err error) {
	if err = s.openDir(); err != nil {
		return err
	}
	if err = s.openSegments(false); err != nil {
		return err
	}
	if s.id.Format > 1 {
		j, err := s.openJournal()
		if err != nil {
			return badIndex(s.o.Dir, err)
		}
		s.journal.Store(j)
	}
	return badIndex(s.o.Dir, s.openIndex(indexDir, false))
}

// openDir checks the identity of the directory, locks it, and reads its marker files.
func (s *Store) openDir() (err error) {
	if s.id, err = ReadIdentity(s.o.FS, s.o.Dir); err != nil {
		return err
	}
	if err = s.id.check(s.o.Dir, s.o.ClusterID, s.o.TargetID); err != nil {
		return err
	}
	lock, err := s.o.FS.Lock(s.path(lockName))
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return fmt.Errorf("target %s: %w: stop the other rfsd or rfs first", s.o.Dir, ErrLocked)
	} else if err != nil {
		return diskError("lock target "+s.o.Dir, err)
	}
	s.lock = lock
	if s.queue, err = vfs.OpenQueue(s.o.FS, s.o.Dir); err != nil {
		return diskError("open target "+s.o.Dir, err)
	}
	return s.readMarks()
}

// badIndex wraps an error of the index with the remedy. It returns nil for nil.
func badIndex(dir string, err error) error {
	if err == nil || errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.ENOSPC) {
		return diskError("open index of target "+dir, err)
	}
	return fmt.Errorf("target %s: %w: %w: rfsd makes a new one when it opens the target; without rfsd: rfs target check --rebuild %s", dir, ErrBadIndex, err, dir)
}

// Damaged reports whether err means a lost or damaged index or segment, as opposed to a failing disk. Rebuild can then
// create a new index from what is left. An unreadable index file counts as damage.
func Damaged(err error) bool {
	if errors.Is(err, ErrBadIndex) && vfs.Unreadable(err) != "" {
		return true
	}
	var sys syscall.Errno
	if errors.As(err, &sys) && sys != syscall.ENOENT || errors.Is(err, fs.ErrClosed) {
		return false
	}
	return errors.Is(err, ErrBadIndex) || errors.Is(err, errNoSegment)
}

// readMarks reads two marker files. The file "clean" exists if the store was closed properly. The file "boot" holds
// the boot id of the last Open, and so reveals a reboot. An unreadable marker counts as missing, which is the safe
// assumption.
func (s *Store) readMarks() error {
	boot, err := vfs.ReadFile(s.o.FS, s.path(bootName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !s.isLost(err) {
		return diskError("open target "+s.o.Dir, err)
	}
	s.recovery.SameBoot = string(boot) == s.o.FS.BootID()
	clean, err := vfs.ReadFile(s.o.FS, s.path(cleanName))
	s.recovery.Clean = err == nil
	if errors.Is(err, fs.ErrNotExist) || s.isLost(err) {
		err = nil
	}
	if _, seq, ok := strings.Cut(string(clean), "\n"); ok { // release 0.1 wrote only the boot id
		s.closedAt, _ = strconv.ParseUint(seq, 10, 64)
	}
	return diskError("open target "+s.o.Dir, err)
}

// markOpen records the current boot id and removes the "clean" marker. It runs after recovery, so that a recovery that
// is interrupted by a crash is repeated.
func (s *Store) markOpen() error {
	err := vfs.WriteFile(s.o.FS, s.o.Dir, bootName, []byte(s.o.FS.BootID()))
	if err == nil {
		err = s.unmarkClean()
	}
	return diskError("open target "+s.o.Dir, err)
}

func (s *Store) path(name string) string { return s.o.Dir + "/" + name }

func (s *Store) segment(id uint32) *segment { return (*s.segs.Load())[id] }

// fail puts the store out of service: all calls return err from now on.
func (s *Store) fail(err error) {
	if s.failed.CompareAndSwap(nil, &err) {
		s.log.Error("target out of service until it is opened again", "err", err)
		close(s.down)
	}
}

// failWith puts the store out of service if a step has failed, and returns the result of usable.
func (s *Store) failWith(step string, err error) error {
	if err != nil {
		s.fail(diskError(step, err))
	}
	return s.usable()
}

// usable returns the error that put the store out of service, or nil.
func (s *Store) usable() error {
	if e := s.failed.Load(); e != nil {
		return fmt.Errorf("target %s is out of service: %w", s.o.Dir, *e)
	}
	return nil
}

var errClosed = errors.New("target is closed")

// Close makes all changes durable, marks the directory as cleanly closed and unlocks
// it. No other method may run meanwhile or afterwards; a second Close does nothing.
func (s *Store) Close() error {
	if s.closed.Swap(true) {
		return nil
	}
	close(s.stop)
	s.stopped.Wait()
	s.changes.Add(1) // so that lazy changes are flushed, too
	err := cmp.Or(s.Sync(context.Background()), s.checkpoint())
	s.group.idle.Wait()
	synced, serr := s.readSynced()
	err = errors.Join(err, serr)
	s.failed.CompareAndSwap(nil, &errClosed)
	err = errors.Join(err, s.closeFiles())
	if err == nil {
		err = diskError("close target "+s.o.Dir, vfs.WriteFile(s.o.FS, s.o.Dir, cleanName, fmt.Appendf(nil, "%s\n%d", s.o.FS.BootID(), synced)))
	}
	return errors.Join(err, s.lock.Close())
}

// closeFiles closes all files; the directory stays locked.
func (s *Store) closeFiles() (err error) {
	if s.db != nil {
		err = s.db.Close()
	}
	if s.queue != nil {
		err = errors.Join(err, s.queue.Close())
	}
	for _, g := range *s.segs.Load() {
		err = errors.Join(err, g.close())
	}
	if j := s.journal.Load(); j != nil {
		err = errors.Join(err, j.close())
	}
	return errors.Join(err, s.sums.close())
}

// Clean reports whether the store is certain to have every acknowledged version: it was closed properly, the machine
// has not restarted since, and the directory is not an old copy.
func (s *Store) Clean() bool { return s.recovery.Clean && s.recovery.SameBoot && !s.recovery.OldCopy }

// Opens returns a counter that increases with each Open. A Rebuild may lower it, but not below Options.Opens.
func (s *Store) Opens() uint64 { return s.opens }

// Recovery returns the state in which Open found the store.
func (s *Store) Recovery() Recovery { return s.recovery }

// Identity returns the contents of the file rfs-target.
func (s *Store) Identity() Identity {
	id := s.id
	if s.journal.Load() != nil {
		id.Format = newestFormat
	}
	return id
}

// Dir returns the store's directory, and the file system that it is on.
func (s *Store) Dir() (vfs.FS, string) { return s.o.FS, s.o.Dir }

// OnDisk reports whether a read may have to wait for a device. It is false on tmpfs.
func (s *Store) OnDisk() bool { return s.queue.Method() != vfs.InMemory }
