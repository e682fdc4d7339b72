package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/internal/hlc"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/arena"
)

// Config configures an FS. Meta, Transport and Arena belong to the caller: Close leaves them open.
type Config struct {
	Meta      Meta
	Transport transport.Transport
	Arena     *arena.Arena

	// Memory is the most that the client takes of the arena, in bytes: a half for
	// bytes not yet written, a quarter for read-ahead, an eighth each for parity
	// on its way and for reads. Default: 128 MiB; at least 8 stripes' data.
	Memory int64
	// Soft, if not 0, is how long a request may wait for targets or metadata
	// before it fails with rfs.ErrUnavailable. 0 (hard) waits as long as it takes.
	Soft time.Duration
	// CallTimeout is how long a target may take for one answer. After that the client reports it and
	// goes on without it. Writes wait longer for a target that answers other requests. Default: 10 s.
	CallTimeout time.Duration
	// SlowRead is the least time that a READ gets. If a target takes longer, and four times as long as usual,
	// the client gives the READ up and rebuilds the bytes from other targets. Targets that are slow for some
	// time are not asked at all (around.go). Default: 250 ms.
	SlowRead time.Duration
	// WriteBehind is the age at which the client writes dirty bytes by itself. Default: 5 s.
	WriteBehind time.Duration
	// NoCache makes every file write-through and reads unbuffered.
	NoCache bool
	// ReadAhead is how many stripes are read ahead of a sequential reader. 0 is 2; -1 is none.
	ReadAhead int
	// Name is the session's name, for people. Default: the host's name and the process id.
	Name   string
	Logger *slog.Logger // default: none
	// Clock gives the time in the tags of versions. Default: time.Now.
	Clock func() time.Time
}

func (c *Config) defaults() error {
	var errs []error
	if c.Meta == nil || c.Transport == nil || c.Arena == nil {
		errs = append(errs, errors.New("client: Meta, Transport and Arena must be set"))
	}
	if c.Memory == 0 {
		c.Memory = 128 << 20
	}
	if c.Memory < 8<<20 {
		errs = append(errs, fmt.Errorf("client: memory of %d bytes: want at least %d", c.Memory, 8<<20))
	}
	if c.Soft < 0 || c.CallTimeout < 0 || c.WriteBehind < 0 || c.SlowRead < 0 {
		errs = append(errs, errors.New("client: a timeout is negative"))
	}
	if c.CallTimeout == 0 {
		c.CallTimeout = 10 * time.Second
	}
	if c.SlowRead == 0 {
		c.SlowRead = 250 * time.Millisecond
	}
	if c.WriteBehind == 0 {
		c.WriteBehind = 5 * time.Second
	}
	if c.ReadAhead == 0 {
		c.ReadAhead = 2
	}
	if c.Name == "" {
		host, _ := os.Hostname()
		c.Name = fmt.Sprintf("%s:%d", host, os.Getpid())
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return errors.Join(errs...)
}

// FS is a client of one cluster. Its methods may be called from any goroutine.
type FS struct {
	cfg      Config
	meta     service
	complete bool // meta is no onlyMeta
	log      *slog.Logger
	clock    *hlc.Clock
	seq      atomic.Uint32
	session  atomic.Uint32
	stats    *stats

	ctx  context.Context // ends with Close, or with the session
	stop context.CancelCauseFunc
	work sync.WaitGroup // all background work

	targets   targets
	commits   commits
	drops     drops
	held      heldFiles
	readPacks readPacks
	renewal   renewal
	copies    sentCopies
	patience  patience

	fetches, versions sync.Pool // of *fetch and *version, to use again

	dirtyMem   *arena.Budget // stripe buffers
	spareMem   *arena.Budget // stripe buffers beside a slow target (behind.go)
	sendMem    *arena.Budget // parity and gathered segments
	readMem    *arena.Budget
	readShare  *semaphore.Weighted // bytes of readMem promised to reads
	aheadShare *semaphore.Weighted // bytes of readMem promised to read-ahead
	memWaiters atomic.Int32        // writers that wait for dirtyMem
	awaits     *semaphore.Weighted // AWAITs under way
	pageReads  atomic.Uint32       // numbers Pages
	refusals   refusals
	refused    refusedStripes
	owing      owing // shares sendMem among stripes on their way, and rebuilds

	mapMu    sync.Mutex
	mapEpoch rfs.Epoch     // of the newest map that mapChanged has announced
	mapNews  chan struct{} // closed when a newer map comes

	mu           sync.Mutex // guards the next four; taken before an inode's mu, never inside it
	inodes       map[rfs.InodeID]*inode
	opening      map[rfs.InodeID]int // opens on their way; creates count for inode 0
	questions    questions
	earlyRecalls map[rfs.InodeID]attr.Recall // recalls that may have overtaken the answer to an open

	shared     sharedFiles
	keepAtimes atomic.Bool
	onRecall   atomic.Pointer[func(rfs.InodeID)]

	unsynced map[rfs.InodeID]unsynced // of closed files; guarded by mu

	dirty        dirtyList
	aheadStripes aheadList

	repairMu  sync.Mutex // guards repairing
	repairing map[rfs.ShardKey]bool
}

// New opens a session with the metadata service and returns a client of its
// cluster. ctx bounds the opening only.
func New(ctx context.Context, cfg Config) (*FS, error) {
	if err := cfg.defaults(); err != nil {
		return nil, err
	}
	fs := &FS{
		cfg: cfg, log: cfg.Logger, clock: hlc.New(cfg.Clock),
		dirtyMem:     cfg.Arena.Budget(cfg.Memory / 8 * 3),
		sendMem:      cfg.Arena.Budget(cfg.Memory / 8),
		readMem:      cfg.Arena.Budget(cfg.Memory / 8 * 3),
		readShare:    semaphore.NewWeighted(cfg.Memory / 8),
		aheadShare:   semaphore.NewWeighted(cfg.Memory / 4),
		awaits:       semaphore.NewWeighted(maxAwaits),
		inodes:       map[rfs.InodeID]*inode{},
		opening:      map[rfs.InodeID]int{},
		unsynced:     map[rfs.InodeID]unsynced{},
		earlyRecalls: map[rfs.InodeID]attr.Recall{},
		repairing:    map[rfs.ShardKey]bool{},
		mapNews:      make(chan struct{}),
	}
	fs.ctx, fs.stop = context.WithCancelCause(context.Background())
	fs.stats = newStats()
	fs.refused.init()
	fs.copies.room = min(maxCopies, cfg.Memory/2)
	fs.held.packing = semaphore.NewWeighted(1)
	fs.spareMem = fs.dirtyMem.Spare(0)
	fs.owing.init(cfg.Memory/8, fs.spareMem, cfg.Memory/8)
	fs.targets.init(fs)
	fs.commits.init(fs)
	fs.shared.kick = make(chan struct{}, 1)
	events := attr.Events{
		Opening:    func(nonce uint64) { fs.targets.nonce = nonce },
		MapChanged: fs.mapChanged,
		Recall:     fs.recall,
		SizeWanted: fs.sizeWanted,
		Reporting:  fs.reporting,
		Lost:       fs.sessionLost,
	}
	if fs.meta, fs.complete = serviceOf(cfg.Meta); fs.complete {
		events.RangesWanted = fs.rangesWanted
	} else {
		fs.log.Warn("Config.Meta does not embed a *raftmeta.Client: the client works without packs, quotas and range leases")
	}
	session, err := fs.meta.OpenSession(ctx, cfg.Name, events)
	if err != nil {
		fs.stop(ErrClosed)
		return nil, fmt.Errorf("client: open a session: %w", err)
	}
	fs.session.Store(uint32(session))
	if _, err := fs.meta.Map(ctx, 0); err != nil {
		fs.stop(ErrClosed)
		return nil, errors.Join(fmt.Errorf("client: the cluster map: %w", err), fs.meta.CloseSession(ctx))
	}
	fs.askSpace()
	fs.work.Go(fs.writeBehind)
	fs.work.Go(fs.giveUpIdle)
	fs.work.Go(fs.resendLost)
	fs.work.Go(fs.commits.run)
	return fs, nil
}

// Close writes all dirty bytes, then ends the session and all background work.
// It closes the files that are still open; later calls on them fail with ErrClosed.
func (fs *FS) Close(ctx context.Context) error {
	if next := fs.renewal.next.Load(); next != nil {
		return next.Close(ctx)
	}
	var errs []error
	for fs.packHeld(fs.ctx) {
	}
	for _, ino := range fs.openInodes() {
		if err := errors.Join(ino.flush(ctx), ino.currentRefusal()); err != nil {
			errs = append(errs, err)
		}
		if err := ino.commitAttr(ctx); err != nil {
			errs = append(errs, err)
		}
	}
	fs.commits.push(ctx)
	fs.dropAll(ErrClosed)
	fs.stop(ErrClosed)
	fs.work.Wait()
	fs.dropAhead()
	if err := fs.meta.CloseSession(ctx); err != nil {
		errs = append(errs, err)
	}
	fs.targets.lines.Close()
	return errors.Join(errs...)
}

// OnRecall sets the function that is called before another client may change a file of which this process keeps bytes. The other client waits for f.
// When the session is lost, f is called for each open file, and nobody waits.
func (fs *FS) OnRecall(f func(rfs.InodeID)) { fs.onRecall.Store(&f) }

// Session returns the id of the client's session.
func (fs *FS) Session() rfs.SessionID { return rfs.SessionID(fs.session.Load()) }

// Map returns the newest cluster map that the client has.
func (fs *FS) Map() *placement.Map { return fs.meta.CachedMap() }

// tag returns a tag above all that this client has used or seen.
func (fs *FS) tag() rfs.Tag {
	return rfs.Tag{HLC: fs.clock.Now(), Session: fs.Session(), Seq: fs.seq.Add(1)}
}

// tagAbove returns a new tag for the same write, above its old tag and above held.
func (fs *FS) tagAbove(held, old rfs.Tag) (rfs.Tag, error) {
	err := fs.clock.Observe(held.HLC)
	return rfs.Tag{HLC: fs.clock.Now(), Session: old.Session, Seq: old.Seq}, err
}

// mapChanged wakes the goroutines that wait for a newer map.
func (fs *FS) mapChanged(m *placement.Map) {
	fs.mapMu.Lock()
	defer fs.mapMu.Unlock()
	if m.Epoch > fs.mapEpoch {
		fs.mapEpoch = m.Epoch
		close(fs.mapNews)
		fs.mapNews = make(chan struct{})
	}
}

// refresh asks for the newest map. Without an answer the client goes on with the one that it has. The error is that of ctx.
func (fs *FS) refresh(ctx context.Context) error {
	_, err := fs.tryRefresh(ctx)
	return err
}

// tryRefresh is refresh that says whether the service answered.
func (fs *FS) tryRefresh(ctx context.Context) (bool, error) {
	attempt, cancel := context.WithTimeout(ctx, fs.cfg.CallTimeout)
	defer cancel()
	m, err := fs.meta.RefreshMap(attempt)
	if err == nil {
		fs.mapChanged(m)
	}
	if ctx.Err() != nil {
		return false, ended(ctx)
	}
	return err == nil, nil
}

// nextMap returns a channel that is closed when the map changes after the call.
func (fs *FS) nextMap() <-chan struct{} {
	fs.mapMu.Lock()
	defer fs.mapMu.Unlock()
	return fs.mapNews
}

// sessionLost ends the client. Its dirty bytes are void, since other clients may have the leases by now.
func (fs *FS) sessionLost(err error) {
	err = fmt.Errorf("%w: %w", rfs.ErrSessionLost, err)
	if !fs.renewal.wanted.Load() {
		fs.log.Error("session lost: unwritten bytes of open files are gone", "err", err)
	}
	fs.saveUnwritten(err)
	fs.stop(err)
	fs.dropAll(err)
	if f := fs.onRecall.Load(); f != nil { // others may change the files from now on
		for _, ino := range fs.openInodes() {
			go (*f)(ino.id)
		}
	}
}

// boundKey marks contexts that end with the client that is their value, and on a soft client after its timeout.
type boundKey struct{}

// Context returns a context that ends with the client. Calls whose contexts are made from it cost less.
func (fs *FS) Context() context.Context {
	if fs.cfg.Soft > 0 { // each call gets a timeout of its own
		return fs.ctx
	}
	return context.WithValue(fs.ctx, boundKey{}, fs)
}

// Bind returns a context for many calls, which cost less with it. It ends with ctx or with the client, and when the caller calls the function.
func (fs *FS) Bind(ctx context.Context) (context.Context, context.CancelFunc) {
	if fs.cfg.Soft > 0 { // each call gets a timeout of its own
		return ctx, func() {}
	}
	ctx, done := fs.callContext(ctx)
	return context.WithValue(ctx, boundKey{}, fs), done
}

// callContext returns a context for work that a caller waits for: it ends with
// ctx, with the client, and on a soft client after its timeout. That runs once for the whole call: the
// calls that it makes itself get the same context.
func (fs *FS) callContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Value(boundKey{}) == fs {
		return ctx, func() {}
	}
	if fs.cfg.Soft > 0 {
		ctx = context.WithValue(ctx, boundKey{}, fs)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(fs.ctx, func() { cancel(context.Cause(fs.ctx)) })
	var timer *time.Timer
	if fs.cfg.Soft > 0 {
		timer = time.AfterFunc(fs.cfg.Soft, func() { cancel(errSoft) })
	}
	return ctx, func() {
		stop()
		if timer != nil {
			timer.Stop()
		}
		cancel(nil)
	}
}

var errSoft = fmt.Errorf("no answer within the soft timeout: %w", rfs.ErrUnavailable)

// ended returns why ctx ended, for a caller.
func ended(ctx context.Context) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return ctx.Err()
}

// acquire is s.Acquire that asks for ctx.Done only if it has to wait. That call costs the context of a mount a timer and a goroutine.
func acquire(ctx context.Context, s *semaphore.Weighted, n int64) error {
	if ctx.Err() == nil && s.TryAcquire(n) {
		return nil
	}
	return s.Acquire(ctx, n)
}

// pause waits for d, a newer map or the end of ctx, whichever is first.
func (fs *FS) pause(ctx context.Context, d time.Duration, news <-chan struct{}) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-news:
	case <-ctx.Done():
		return ended(ctx)
	}
	return nil
}
