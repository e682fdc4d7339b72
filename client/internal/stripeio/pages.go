package stripeio

import (
	"context"
	"fmt"
	"maps"
	"math"
	"sync"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/client/internal/work"
	"rfs/transport/wire"
)

// Kernels keep pages of files that other clients write, for mappings, sendfile(2) and splice(2). The targets know of
// those without a lease, so that each write can wait until the pages that it made stale are gone:
//
//	reader   NewPages, Read  READ with FlagPages: the target notes the page
//	         Pages.Dropped   DROPPED, once the kernel has none of these bytes any more
//	writer   outdate         the answer to a PREPARE numbers the newest page that it made stale
//	         AwaitPages      AWAIT, before write(2) returns
//
// The writer holds no lock while it waits, and a store through a mapping does not wait at all. Without these rules it
// could deadlock: a kernel may have to write a page back before it can drop it, while others wait for the drop.

// Pages tracks the records that targets keep of one read into a kernel's page cache.
type Pages struct {
	obj  *Object
	read uint32 // identifies this read in READ and DROPPED messages

	mu sync.Mutex
	// at is the set of targets that have recorded the pages. It is nil if none is to do so. mu guards it.
	at map[rfs.TargetID]bool
}

// NewPages returns the pages for a read. The targets record them only if noted is set.
func (o *Object) NewPages(noted bool) *Pages {
	pg := &Pages{obj: o, read: o.ts.pageReads.Add(1)}
	if noted && o.ts.Map().Has(withNotedPages) {
		pg.at = map[rfs.TargetID]bool{}
	}
	return pg
}

// Object returns the object whose targets have recorded the pages.
func (pg *Pages) Object() *Object { return pg.obj }

// mark makes r one of the READs for the pages. pg may be nil.
func (pg *Pages) mark(r *wire.Read) {
	if pg == nil {
		return
	}
	pg.mu.Lock()
	defer pg.mu.Unlock()
	if pg.at != nil {
		pg.at[r.Target] = true
		r.Flags |= wire.FlagPages
		r.Tag = rfs.Tag{Session: r.Session, Seq: pg.read}
	}
}

// Dropped tells the targets that the kernel no longer has the bytes. It returns when they know, or when the message is
// queued behind another one. No READ for these pages may follow.
func (pg *Pages) Dropped() {
	pg.mu.Lock()
	at := pg.at
	pg.at = nil
	pg.mu.Unlock()
	e := wire.CommitEntry{Key: rfs.ShardKey{Inode: pg.obj.ID}, Tag: rfs.Tag{Session: pg.obj.ts.Session(), Seq: pg.read}}
	var wg sync.WaitGroup
	for t := range at {
		wg.Go(func() { pg.obj.ts.drops.add(pg.obj.ts, t, e) })
	}
	wg.Wait()
}

// drops batches the entries of DROPPED messages. While one message is on its way to a target, the next entries queue
// for the following one.
type drops struct {
	mu sync.Mutex
	by map[rfs.TargetID]*[]wire.CommitEntry // a target has a queue only while a goroutine is sending to it
}

// add sends an entry to the target, or queues it if another goroutine is already sending there.
func (d *drops) add(ts *Targets, t rfs.TargetID, e wire.CommitEntry) {
	d.mu.Lock()
	queue := d.by[t]
	if queue != nil {
		*queue = append(*queue, e)
		d.mu.Unlock()
		return
	}
	queue = new([]wire.CommitEntry)
	d.by[t] = queue
	d.mu.Unlock()
	var hdr []byte
	for batch := []wire.CommitEntry{e}; len(batch) > 0; batch = d.next(t, queue) {
		hdr = ts.sayDropped(t, batch, hdr)
	}
}

// next dequeues the next batch. If the queue is empty, it removes the queue, and the sender must stop.
func (d *drops) next(t rfs.TargetID, queue *[]wire.CommitEntry) (batch []wire.CommitEntry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := min(len(*queue), wire.MaxEntries)
	if n == 0 {
		delete(d.by, t)
	}
	batch, *queue = (*queue)[:n:n], (*queue)[n:]
	return batch
}

// sayDropped sends DROPPED, and retries until the target answers. Writers wait for this message, and would otherwise
// be blocked until the target or the session goes away.
func (ts *Targets) sayDropped(t rfs.TargetID, batch []wire.CommitEntry, hdr []byte) []byte {
	hdr = wire.AppendCommit(hdr[:0], &wire.Common{Target: t, Session: ts.Session()}, batch)
	back := retryPause
	for ts.Map().NodeOf(t) != nil {
		ctx, cancel := context.WithTimeout(ts.work.Ctx, ts.cfg.CallTimeout)
		rep, err := ts.call(ctx, t, wire.OpDropped, hdr, nil, nil)
		cancel()
		if err == nil && rep.Status != wire.StatusUnavailable {
			ts.noteAwaited(batch, rep.Header)
			break
		}
		if work.Pause(ts.work.Ctx, back.Next(), nil) != nil {
			break
		}
	}
	return hdr
}

// noteAwaited decodes the answer to a DROPPED, and calls Config.Awaited for each file whose pages made a writer wait.
func (ts *Targets) noteAwaited(batch []wire.CommitEntry, hdr []byte) {
	awaited, err := wire.DecodeCommitReply(hdr, nil)
	if err != nil {
		return
	}
	for _, i := range awaited {
		if int(i) < len(batch) {
			ts.cfg.Awaited(batch[i].Key.Inode)
		}
	}
}

// allPages is a page number that covers all pages up to the newest.
const allPages = math.MaxUint64

// outdate records that a change has made other clients' pages stale, up to the page with that number on the target. It
// ignores the number 0.
func (o *Object) outdate(t rfs.TargetID, number uint64) {
	if number == 0 || !o.ts.Map().Has(withNotedPages) {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.old == nil {
		o.old = map[rfs.TargetID]uint64{}
	}
	o.old[t] = max(o.old[t], number)
}

// AwaitPages waits until other clients have dropped all pages that this client's finished writes have made stale.
func (o *Object) AwaitPages(ctx context.Context) error {
	o.mu.Lock()
	old := maps.Clone(o.old)
	o.mu.Unlock()
	if len(old) == 0 {
		return nil
	}
	ctx, done := o.ts.work.Call(ctx)
	defer done()
	g, ctx := errgroup.WithContext(ctx)
	for t, number := range old {
		g.Go(func() error { return o.awaitPagesAt(ctx, t, number) })
	}
	return g.Wait()
}

// awaitPagesAt waits until a target says that the file's pages up to the number are gone. A target that is down has
// none.
func (o *Object) awaitPagesAt(ctx context.Context, t rfs.TargetID, number uint64) error {
	hdr := wire.AppendAwait(nil, &wire.Common{Target: t, Key: rfs.ShardKey{Inode: o.ID}, Session: o.ts.Session()}, number)
	back := retryPause
	for o.ts.Map().IsUp(t) {
		if o.ts.awaits.Acquire(ctx, 1) != nil {
			return context.Cause(ctx)
		}
		attempt, cancel := context.WithTimeout(ctx, o.ts.cfg.CallTimeout)
		rep, err := o.ts.call(attempt, t, wire.OpAwait, hdr, nil, nil)
		cancel()
		o.ts.awaits.Release(1)
		if err == nil && rep.Status != wire.StatusUnavailable {
			break
		}
		if err := work.Pause(ctx, back.Next(), nil); err != nil {
			return fmt.Errorf("another client has old pages of %v: %w", o.ID, err)
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.old[t] <= number {
		delete(o.old, t)
	}
	return nil
}

// maxAwaits limits the AWAITs in flight, because they use message credits that writes need.
const maxAwaits = 32
