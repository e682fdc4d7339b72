package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// A crew is the programs of a hunt. They work in one directory, and each uses the mounts of two nodes.
type crew struct {
	h      *hunt
	path   string
	dir    rfs.InodeID
	desks  []*desk
	shelf  *shelf
	fsyncs atomic.Int64
	// cutShort has the files with an fsync that has failed. The service may have heard only of its beginning, and then
	// takes their bytes for synced.
	cutShort sync.Map
	// refused has each refusedBlock of the writes that have failed in a session that went on.
	refused sync.Map

	// One fsync flushes all files of its targets, so a power cut at a random moment would take little.
	careless atomic.Bool // programs put their fsyncs off
	doomed   atomic.Bool // the next client that appends dies in the middle

	rest, abort      context.CancelFunc // programs begin nothing new; nodes mount no more
	programs, mounts sync.WaitGroup
	busy             atomic.Int32 // programs that have not ended

	mu      sync.Mutex
	ledgers []*ledger
	clones  []*volume
}

func newCrew(h *hunt) *crew {
	w := &crew{h: h}
	h.insist("a directory", func(ctx context.Context) error {
		job := h.newName("work")
		spec := attr.JobSpec{Name: job}
		if h.grouped {
			spec.Birth = attr.Birth{InGroup: true, Group: 1}
		}
		space, err := h.admin.CreateJob(ctx, spec)
		w.path, w.dir = "/jobs/"+job, space.Inode
		return err
	})
	life, abort := context.WithCancel(h.ctx)
	working, rest := context.WithCancel(life)
	w.rest, w.abort, w.shelf = rest, abort, &shelf{crew: w}
	for i := range 2 {
		d := &desk{name: fmt.Sprint("client", i)}
		w.desks = append(w.desks, d)
		w.mounts.Go(func() { d.run(life, h, h.rand(90+i)) })
	}
	lasting := w.newLedger(false, false, 4*stripeBlocks)
	rounds := []round{w.shelf.change, w.read, lasting.change, w.series(true), w.series(false)}
	if h.seed%4 == 0 { // these seeds have wrong clocks
		rounds = append(rounds[:3], w.relay)
	}
	if h.hasWrongClocks() && 2*h.scheme.Width() <= targets { // a write can miss all targets of a truncation
		rounds = append(rounds, w.relay, w.relay)
	}
	for i, r := range rounds {
		w.start(func() { w.repeat(working, r, h.rand(100+i)) })
	}
	return w
}

func (w *crew) start(program func()) {
	w.busy.Add(1)
	w.programs.Go(func() {
		defer w.busy.Add(-1)
		program()
	})
}

// A round is a piece of a program's work. Its errors are no fault, since it reports losses by itself.
type round func(*rand.Rand) error

func (w *crew) repeat(working context.Context, r round, rng *rand.Rand) {
	for pause.For(working, millis(rng, 1000)) {
		if err := r(rng); err != nil {
			w.h.log.Info("sim: a program fails", "err", err)
		}
	}
}

func (w *crew) newLedger(isSparse, isLog bool, blocks int) *ledger {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := &ledger{crew: w, number: len(w.ledgers), isSparse: isSparse, isLog: isLog, reach: blocks}
	w.ledgers = append(w.ledgers, b)
	return b
}

// series returns a program that soon leaves each of its short ledgers at rest, so that no later change hides a loss.
func (w *crew) series(isSparse bool) round {
	var b *ledger
	return func(rng *rand.Rand) error {
		if b == nil || b.ino != 0 && rng.IntN(2) == 0 {
			b = w.newLedger(isSparse, !isSparse, oneOf(rng, 1, stripeBlocks+1, 1+rng.IntN(2*stripeBlocks)))
		}
		return b.change(rng)
	}
}

// relay makes a small ledger, which the nodes then change in turn. They are so quick that they learn of each other's
// clock only through this file.
func (w *crew) relay(rng *rand.Rand) error {
	b := w.newLedger(true, false, stripeBlocks+1+rng.IntN(2))
	desks := shuffled(rng, w.desks)
	err := desks[0].use(b.create)
	for turn := 1; turn <= 2 && err == nil; turn++ {
		err = desks[turn%2].use(func(ctx context.Context, m *seat) error { return b.touch(ctx, m, rng) })
	}
	return err
}

// startClone clones a file of the archive or of its snapshot, as a restore from a snapshot does.
func (w *crew) startClone(rng *rand.Rand) {
	from, d := oneOf(rng, w.h.archive.files...), oneOf(rng, w.desks...)
	to := &volume{w.path, w.h.newName("clone"), from.contents}
	w.start(func() {
		err := d.use(func(ctx context.Context, m *seat) error { return w.clone(ctx, m, from, to) })
		if w.h.log.Info("sim: clone", "from", from.path(), "to", to.name, "err", err); err == nil {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.clones = append(w.clones, to)
		}
	})
}

func (w *crew) clone(ctx context.Context, m *seat, from, to *volume) error {
	a, err := m.Walk(ctx, from.path())
	if err != nil {
		return err
	}
	src, err := m.Open(ctx, a.Inode, client.OpenRead)
	if err != nil {
		return err
	}
	defer func() { _ = src.Close(ctx) }()
	dst, _, err := m.Create(ctx, w.dir, to.name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	if err != nil {
		return err
	}
	for off := int64(0); off < a.Size && err == nil; {
		var n int64
		if n, err = src.CloneRange(ctx, off, dst, off, a.Size-off); errors.Is(err, rfs.ErrUnsupported) {
			n, err = src.CopyRange(ctx, off, dst, off, a.Size-off)
		}
		if off += n; err == nil && n == 0 {
			err = w.h.losses.note(checkLength(a.Inode, int(off), int(a.Size), nil))
		}
	}
	return cmp.Or(err, w.sync(ctx, dst), dst.Close(ctx))
}

func (w *crew) sync(ctx context.Context, f *resume.File) error {
	err := f.Sync(ctx)
	if err != nil {
		w.cutShort.Store(f.Inode(), true)
	}
	return err
}

// putOff waits while the crew is careless.
func (w *crew) putOff(ctx context.Context) {
	for w.careless.Load() && pause.For(ctx, 100*time.Millisecond) {
	}
}

// read checks one file.
func (w *crew) read(rng *rand.Rand) error {
	return oneOf(rng, w.desks...).use(func(ctx context.Context, m *seat) error {
		if rng.IntN(3) == 0 {
			return w.h.losses.note(oneOf(rng, w.h.archive.files...).check(ctx, m.FS))
		}
		w.mu.Lock()
		b := oneOf(rng, w.ledgers[0], oneOf(rng, w.ledgers...), oneOf(rng, w.ledgers...))
		w.mu.Unlock()
		return w.h.losses.note(b.check(ctx, m.FS))
	})
}

// finish waits for the programs after rest.
func (w *crew) finish() error {
	defer w.kill()
	err := w.h.try(2*longestCall, func(context.Context) error {
		if n := w.busy.Load(); n > 0 {
			return fmt.Errorf("%d programs hang, although the cluster has healed", n)
		}
		return nil
	})
	if err != nil {
		stacks := make([]byte, 16<<20)
		for stack := range strings.SplitSeq(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
			if strings.Contains(stack, "rfs/client") {
				err = fmt.Errorf("%w\n%s", err, stack)
			}
		}
	}
	return err
}

func (w *crew) kill() {
	w.abort()
	w.mounts.Wait()
	w.programs.Wait()
}

// A desk is a compute node. It mounts again when its client has died or was evicted.
type desk struct {
	name string
	mu   sync.Mutex
	seat *seat // nil while nothing is mounted
}

// A seat is one mount of a desk. It goes on with a new session when it has lost one.
type seat struct {
	*resume.FS
	process *mount
	users   sync.WaitGroup
}

func (h *hunt) newSeat(ctx context.Context, name string, noCache bool) (*seat, error) {
	m, err := h.mount(ctx, name, false, noCache)
	if err != nil {
		return nil, err
	}
	fs := resume.New(m.fileSystem.(todays).FS, true, func(rfs.InodeID) {}, h.log.With("at", name))
	return &seat{FS: fs, process: m}, nil
}

func (h *hunt) leave(s *seat) error {
	s.Stop()
	return h.unmount(h.ctx, s.process)
}

func (d *desk) run(life context.Context, h *hunt, rng *rand.Rand) {
	for pause.For(life, millis(rng, 200)) {
		s, err := h.newSeat(life, d.name, rng.IntN(4) == 0)
		if err != nil {
			continue
		}
		d.set(s)
		_ = pause.Await(life, s.process.host.Life.Done())
		h.log.Info("sim: client ends", "at", d.name)
		s.process.host.Kill(false)
		d.set(nil)
		time.Sleep(time.Millisecond) // most calls end
		_ = h.leave(s)
		s.users.Wait()
	}
}

func (d *desk) set(s *seat) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.seat = s
}

// current returns the desk's client, or nil.
func (d *desk) current() *mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.seat == nil {
		return nil
	}
	return d.seat.process
}

// use calls do with the desk's mount, and with a context that ends when its client dies.
func (d *desk) use(do func(context.Context, *seat) error) error {
	d.mu.Lock()
	s := d.seat
	if s == nil {
		d.mu.Unlock()
		return errDied
	}
	s.users.Add(1)
	d.mu.Unlock()
	defer s.users.Done()
	err := do(s.process.host.Life, s)
	if errors.Is(err, attr.ErrEvicted) {
		s.process.host.Kill(false)
	}
	return err
}
