package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client"
	"rfs/fsck"
	"rfs/node/health"
)

// The oracle of a hunt allows a loss only after the admin has given up a target. The read must then fail with EIO, the
// status must report the loss, and fsck must name the file. Otherwise neither may report anything about synced bytes.

// A loss is a read that has not returned the synced bytes.
type loss struct {
	ino rfs.InodeID // 0 if the name is gone
	how error
}

func (l *loss) Error() string { return fmt.Sprintf("synced bytes of %v are lost: %v", l.ino, l.how) }
func (l *loss) Unwrap() error { return l.how }

// checkLength judges a read that has given n bytes and err.
func checkLength(ino rfs.InodeID, n, want int, err error) error {
	switch {
	case n >= want:
		return nil
	case err == nil:
		return &loss{ino, fmt.Errorf("it ends after %d of %d bytes", n, want)}
	case errors.Is(err, rfs.ErrCorrupt), errors.Is(err, rfs.ErrStale):
		return &loss{ino, fmt.Errorf("it gives %d of %d bytes: %w", n, want, err)}
	}
	return err
}

// losses collects what readers have met.
type losses struct {
	gaveUp    atomic.Bool // the admin has declared a target lost
	badBlocks atomic.Bool // a read may fail while the targets that could replace them are down

	mu            sync.Mutex
	before, after []error // gaveUp was set
}

// note records err if it is a loss, and returns it. Targets may be down.
func (ls *losses) note(err error) error {
	isPassing := errors.Is(err, rfs.ErrCorrupt) &&
		(ls.badBlocks.Load() || strings.Contains(err.Error(), "try again when it is back"))
	if _, is := errors.AsType[*loss](err); is && !isPassing {
		ls.add(err)
	}
	return err
}

func (ls *losses) add(err error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if err = fmt.Errorf("at %s: %w", time.Now().Format("04:05.000"), err); ls.gaveUp.Load() {
		ls.after = append(ls.after, err)
	} else {
		ls.before = append(ls.before, err)
	}
}

// judge checks the files, fsck and the status, when the cluster has healed and the clients have ended.
func (h *hunt) judge() error {
	h.insist("snapshot rm", func(ctx context.Context) error {
		return unlessGone(h.scope(h.crew.dir).RemoveSnapshot(ctx, huntSnapshot))
	})
	h.insist("trash empty", h.emptyTrash)
	h.insist("trash restore", func(ctx context.Context) error { return h.archive.untrash(ctx, h) })
	h.wait(recovery)
	h.insist("healing", h.checkWhole)
	isLoud, isForfeited := h.alarm() != nil, h.admin.CachedMap().LastForfeit() != 0
	lost := h.audit()
	res, err := h.fsck(10*longestCall, false)
	if err == nil && h.spoiled != nil && h.alarm() != nil { // a read has failed meanwhile, and the leader tries it again
		h.wait(2 * time.Minute)
		res, err = h.fsck(10*longestCall, false)
	}
	if err != nil {
		return err
	}
	faults := h.losses.before
	if isForfeited && len(h.givenUp) == 0 {
		faults = append(faults, errors.New("slots are forfeited, and no target was given up"))
	}
	mayBeLoud := isForfeited || h.undone != nil || slices.ContainsFunc(res.Findings, h.isInDoubt)
	if err := h.alarm(); err != nil && !mayBeLoud {
		faults = append(faults, fmt.Errorf("%w, and fsck finds %+v", err, res.Findings))
	}
	for _, err := range h.losses.after { // their programs may have truncated the damage away since
		if !isForfeited || !errors.Is(err, rfs.ErrCorrupt) {
			faults = append(faults, err)
		}
	}
	doubtful := map[rfs.InodeID]bool{}
	for _, f := range res.Findings {
		doubtful[f.Inode] = doubtful[f.Inode] || isForfeited && f.Kind == fsck.Doubtful
	}
	for _, err := range lost {
		if l, is := errors.AsType[*loss](err); !is || !isLoud || !doubtful[l.ino] || !errors.Is(err, rfs.ErrCorrupt) {
			faults = append(faults, fmt.Errorf("in the end (alarm: %v): %w", isLoud, err))
		}
	}
	for _, f := range res.Findings {
		if doubtful[f.Inode] && (f.Kind == fsck.Doubtful || !h.parityCovers(f.Inode)) || h.isExpected(&f) {
			continue
		}
		faults = append(faults, fmt.Errorf("fsck finds %+v", f))
	}
	switch {
	case len(faults) > 0:
		return errors.Join(faults[:min(len(faults), 5)]...)
	case isForfeited:
		h.t.Logf("slots are forfeited, and %d files have lost bytes", len(lost))
		return errors.Join(h.spreadFloors(len(lost)), h.acceptLoss(len(lost)))
	}
	return errors.Join(h.agree(h.ctx), h.spreadFloors(0), h.resumeLogs())
}

// resumeLogs appends to the files that end in unsynced bytes. The client first cuts a lost end off, and must stop short
// of the synced bytes.
func (h *hunt) resumeLogs() (failed error) {
	ctx, cancel := context.WithTimeout(h.ctx, 5*longestCall)
	defer cancel()
	m, err := h.newSeat(ctx, "successor", false)
	h.must("successor", err)
	for _, b := range h.crew.ledgers {
		if b.ino == 0 || b.reach <= b.synced.size {
			continue
		}
		f, err := m.Open(ctx, b.ino, client.OpenWrite|client.OpenAppend)
		h.must("successor", err)
		_, _, err = f.Append(ctx, []byte("again"))
		if err = errors.Join(err, f.Close(ctx)); errors.Is(err, rfs.ErrCorrupt) { // the whole last stripe is lost
			err = nil
		}
		failed = errors.Join(failed, err, b.check(ctx, m.FS))
	}
	return errors.Join(failed, h.leave(m))
}

// spreadFloors applies all floors of truncations to all targets, as moves may. That must cost no further file.
func (h *hunt) spreadFloors(lostBefore int) error {
	if !h.hasWrongClocks() { // later writes have higher tags anyway
		return nil
	}
	intact := slices.DeleteFunc(slices.Clone(h.stores), func(d *daemon) bool { return d == h.spoiled })
	for _, from := range intact {
		floors, err := from.run.store.FloorsAfter(0, 0, math.MaxInt)
		h.must(from.name, err)
		for _, f := range floors {
			for _, to := range intact {
				if to.run.store.Floor(f.Inode, f.Stripe).Less(f.Tag) {
					h.must(to.name, to.run.store.Trim(f.Inode, f.Stripe, f.Tag))
				}
			}
		}
	}
	if lost := h.audit(); len(lost) > lostBefore {
		return fmt.Errorf("synced bytes lie below the floor of a truncation: %w", errors.Join(lost...))
	}
	return nil
}

// alarm returns what the status says about lost synced bytes, or nil.
func (h *hunt) alarm() error {
	p := &health.Picture{Map: h.admin.CachedMap(), Now: time.Now(), Replicas: h.admin.ClusterStatus(h.ctx)}
	if h.grouped {
		if g, err := h.admin.Group(h.ctx, 1); err == nil { // it may have been removed
			p.Groups = []health.Group{{Number: 1, Replicas: g.ClusterStatus(h.ctx)}}
		}
	}
	for _, x := range health.Find(p) {
		if x.Name == "data_lost" {
			return errors.New("the status says: " + x.Text)
		}
	}
	return nil
}

// parityCovers reports whether a file was written to healthy slots, which have lost at most m disks since.
func (h *hunt) parityCovers(ino rfs.InodeID) bool {
	return slices.Contains(h.archive.inodes, ino) && len(h.givenUp) <= int(h.scheme.M) && !h.putBack
}

// acceptLoss ends the alarm, which must neither cost a further file nor hide a loss.
func (h *hunt) acceptLoss(lost int) error {
	h.insist("damaged salvage", h.salvage)
	h.insist("accept-loss", h.admin.AcceptLoss)
	h.wait(rebuildAfter)
	if now := h.audit(); len(now) != lost {
		return fmt.Errorf("after the loss of %d files was accepted: %w", lost, errors.Join(now...))
	}
	return nil
}

func (h *hunt) volumes() []*volume {
	w := h.crew
	return slices.Concat(h.archive.files, []*volume{h.archive.trashed}, w.shelf.fresh, w.shelf.replaced, w.clones)
}

// slowWrite is too long for a write to a healed cluster. Such a write has waited until a target was set aside.
const slowWrite = 10 * time.Second

// audit reads all files with a new client, and makes one more, since the cluster must take writes again.
func (h *hunt) audit() (errs []error) {
	ctx, cancel := context.WithTimeout(h.ctx, 5*longestCall)
	defer cancel()
	m, err := h.newSeat(ctx, "auditor", false)
	h.must("auditor", err)
	for _, b := range h.crew.ledgers {
		errs = append(errs, b.check(ctx, m.FS))
	}
	for _, v := range h.volumes() {
		errs = append(errs, v.check(ctx, m.FS))
	}
	began := time.Now()
	ino, err := putFile(ctx, m.FS, rfs.RootInode, h.newName("last"), contentOf("last", slots*stripeSize), 0)
	if took := time.Since(began); took > slowWrite && h.spoiled == nil {
		errs = append(errs, fmt.Errorf("a write to the healed cluster takes %v", took))
	}
	errs = append(errs, err, syncFile(ctx, m.FS, ino), h.leave(m))
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

func (h *hunt) fsck(long time.Duration, repair bool) (*fsck.Result, error) {
	ctx, cancel := context.WithTimeout(h.ctx, long)
	defer cancel()
	return fsck.Run(ctx, h.fsckConfig(repair))
}

func (h *hunt) fsckConfig(repair bool) fsck.Config {
	return fsck.Config{Meta: h.admin, Transport: h.transport(h.console), Arena: h.arena, Repair: repair}
}

// isInDoubt reports whether a finding is about lost bytes of which the service cannot know that they were unsynced.
func (h *hunt) isInDoubt(f fsck.Finding) bool {
	_, is := h.crew.cutShort.Load(f.Inode)
	return is && (f.Kind == fsck.Lost || f.Kind == fsck.NoData)
}

// isExpected reports whether a finding is about bytes that nobody was promised.
func (h *hunt) isExpected(f *fsck.Finding) bool {
	if h.undone != nil && (strings.HasPrefix(f.Path, h.undone.path+"/") || strings.HasSuffix(f.Path, ".o")) {
		return true
	}
	if f.Kind == fsck.Orphan && (h.putBack || h.undone != nil) { // of files that the image has, or that the backup lacks
		return true
	}
	if _, is := h.crew.refused.Load(refusedBlock{f.Inode, (f.Want - 1) / rfs.BlockSize}); is && f.Kind == fsck.WrongSize {
		return true
	}
	if f.Kind == fsck.WrongSize {
		a, err := h.admin.Getattr(h.ctx, f.Inode)
		if err == nil && h.remains.explain(f, h.admin.CachedMap(), a.Layout) {
			return true
		}
	}
	if f.Kind == fsck.WrongSize && h.admin.CachedMap().LastForfeit() != 0 { // only a lost target had the truncation
		return slices.ContainsFunc(h.crew.ledgers, func(b *ledger) bool {
			return b.ino == f.Inode && b.cut[(f.Want-1)/rfs.BlockSize] != 0
		})
	}
	if f.Kind != fsck.Lost && f.Kind != fsck.NoData && f.Kind != fsck.Quarantined {
		return false
	}
	for _, b := range h.crew.ledgers {
		if b.ino == f.Inode {
			return f.Offset >= int64(b.synced.size)*rfs.BlockSize
		}
	}
	return !slices.ContainsFunc(h.volumes(), func(v *volume) bool { return v.path() == f.Path })
}

// reportFreed logs for which reasons the targets have freed data, and for which not (branches_test.go).
func (h *hunt) reportFreed() {
	sums := map[string]int64{}
	for _, s := range h.servers {
		for reason, n := range s.Freed() {
			sums[reason] += n
		}
	}
	if n := sums["misfit"]; n > 0 { // no fault of a hunt leaves right checksums
		h.t.Errorf("targets have stored %d wrong shards, which the scrub has replaced", n)
	}
	for _, reason := range slices.Sorted(maps.Keys(sums)) {
		h.t.Logf("branch freed-%s: %d", reason, sums[reason])
	}
}
