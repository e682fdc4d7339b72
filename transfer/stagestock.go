package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/tree/access"
	"rfs/internal/tree/stock"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
	"rfs/transport/wire"
)

// A stocker stages files into a cluster that has a stock (package stock). It handles the files of a directory in
// batches:
//
//	find     ask the stock for files of the same sizes, hash the sources that match, and ask again by hash
//	clone    the files that the stock has
//	write    the files that the stock lacks, without fsync, so that small ones share packs. The mount makes them
//	         durable, reads them back and records their hashes
//	wait     for the files that another staging of the same user is writing; they are retried in the next round
//
// If anything unusual happens to a file, the stocker leaves it to the plain copy, which resumes its part file and
// reports any error.
type stocker struct {
	*stageCopy
	id     uint64
	origin string        // identifies the source tree, identically on all nodes that stage it
	tokens chan struct{} // bounds the files that are read or written at once
	steps  atomic.Int64  // grows while the staging makes progress

	left           sync.Mutex // guards what follows
	waiting, plain []*stocked
}

// A stocked is the state of one file in a stocker.
type stocked struct {
	step *plan.Step
	path string // the path in the destination
	stock.File
	in    *directory
	e     Entry        // the journal entry of the source as it was read
	read  access.Facts // the source's attributes at that time
	shown int64        // bytes reported as progress so far
	tries int          // counts waits for other stagings, and clones whose source had vanished

	onlyMode bool // see hasOnlyMode
	resumed  int64
}

// A directory is a directory in the destination.
type directory struct {
	path  string
	found func() asFound
}

// asFound describes a directory before the stocker changed it.
type asFound struct {
	// names lists the entries, which avoids lookups: the kernel might cache a negative entry for a name that Take
	// then creates.
	names        map[string]bool
	givesNothing bool
}

const (
	// batchBytes limits the total size of a batch. A single file may be larger.
	batchBytes = 8 * chunk
	// mostTries is how many other stagings a file waits for in turn. If none of them delivers the file, all waiting
	// stagings copy it themselves.
	mostTries = 3
	// The pause between two rounds grows while no file arrives.
	leastPause, longestPause = 20 * time.Millisecond, time.Second
)

// newStocker returns nil if the destination has no stock.
func (c *stageCopy) newStocker() *stocker {
	if !c.Stock || c.up != nil {
		return nil
	}
	top, err := access.OpenDir(c.to.Volume, ".")
	if err != nil {
		return nil
	}
	defer top.Close()
	if !stock.Has(top) {
		return nil
	}
	s := &stocker{stageCopy: c, id: numberOf(c.key, c.Share, c.top.ID.Ino), origin: c.From, tokens: make(chan struct{}, cmp.Or(c.Jobs, 4))}
	if abs, err := filepath.Abs(c.source.From.Path); err == nil && c.download == nil {
		s.origin = abs
	}
	return s
}

func numberOf(parts ...any) uint64 {
	sum := sha256.Sum256(fmt.Appendln(nil, parts...))
	return binary.LittleEndian.Uint64(sum[:])
}

// run stages files through the stock, and returns those that need a plain copy.
func (s *stocker) run(ctx context.Context, names []*plan.Step) (plain []*plan.Step, _ error) {
	s.waiting, s.plain = nil, nil
	dirs := map[string]*directory{}
	for _, n := range names {
		if n.Want.Size == 0 {
			plain = append(plain, n)
			continue
		}
		path := filepath.Dir(n.Dst())
		if dirs[path] == nil {
			dirs[path] = &directory{path, sync.OnceValue(func() asFound { return s.lookAt(ctx, n.Parent, path) })}
		}
		f := stock.File{Size: n.Want.Size, Source: numberOf(s.origin, n.Dst(), n.Want.Size, n.Want.Mtime)}
		s.waiting = append(s.waiting, &stocked{step: n, path: n.Dst(), File: f, in: dirs[path]})
	}
	for wait := leastPause; len(s.waiting) > 0; wait = min(2*wait, longestPause) {
		round := s.waiting
		s.waiting = nil
		if err := s.copier.runJobs(ctx, s.batches(round), batchWeight); err != nil {
			return nil, err
		}
		if len(s.waiting) < len(round) {
			wait = leastPause
		}
		if len(s.waiting) > 0 && !pause.For(ctx, wait) {
			return nil, ctx.Err()
		}
	}
	for _, x := range s.plain {
		s.show(x, -x.shown)
		plain = append(plain, x.step)
	}
	return plain, nil
}

// lookAt records the initial state of a directory. It first makes the directory writable, in case an earlier run has
// sealed it.
func (s *stocker) lookAt(ctx context.Context, dir *plan.Step, path string) asFound {
	s.plan.Unlock(ctx, dir)
	found := asFound{names: map[string]bool{}}
	if d, err := access.OpenDir(s.to.Volume, path); err == nil {
		defer d.Close()
		names, _ := d.Readdirnames(0) // a name that is missing here costs a plain copy
		for _, name := range names {
			found.names[name] = true
		}
		found.givesNothing = s.givesNothing(ctx, path)
	}
	return found
}

// givesNothing reports whether new files inherit no ACL from a directory, and no group that they should not have.
func (s *stocker) givesNothing(ctx context.Context, dir string) bool {
	f, err := s.to.Lstat(ctx, dir)
	if group := s.plan.Group; err != nil || f.Mode&syscall.S_ISGID != 0 && (group == nil || f.GID != *group) {
		return false
	}
	all, err := s.to.Xattrs(ctx, dir)
	return err == nil && all[access.DefaultACL] == nil
}

// batches returns the jobs of a round: the largest files first, and the small ones in the order in which programs
// will read them.
func (s *stocker) batches(all []*stocked) (jobs []job) {
	slices.SortFunc(all, func(a, b *stocked) int {
		return cmp.Or(cmp.Compare(b.Size/chunk, a.Size/chunk), cmp.Compare(a.in.path, b.in.path), cmp.Compare(a.path, b.path))
	})
	for len(all) > 0 {
		n, size := 1, all[0].Size
		for ; n < min(len(all), attr.MaxWanted) && all[n].in == all[0].in && size+all[n].Size <= batchBytes; n++ {
			size += all[n].Size
		}
		files := slices.Clone(all[:n])
		jobs, all = append(jobs, job{n, size, func(ctx context.Context) error { return s.batch(ctx, files) }}), all[n:]
	}
	return jobs
}

// batchWeight returns the number of tokens that a batch needs. A batch of a few small files needs few, because it
// mostly waits for the metadata service.
func batchWeight(j job) int64 { return max(bySize(j), int64(j.files)*smallJobs/(2*attr.MaxWanted)) }

// batch stages some files of one directory, as far as it can. It returns an error if the staging cannot go on.
func (s *stocker) batch(ctx context.Context, files []*stocked) error {
	open, err := access.OpenDir(s.to.Volume, files[0].in.path)
	if err != nil {
		s.leave(&s.plain, files...)
		return nil
	}
	defer open.Close()
	if info, err := open.Stat(); err != nil || access.StatOf(info).Dev != s.top.ID.Dev { // another file system is mounted there
		s.leave(&s.plain, files...)
		return nil
	}
	dir := stock.Mounted(open, s.id)
	defer s.holdTurns(dir)()
	there, missing := s.find(ctx, dir, s.each(ctx, files, s.isNew))
	if err := s.cloneAll(ctx, dir, there); err != nil {
		return err
	}
	return s.writeAll(ctx, dir, missing)
}

// holdTurns renews a batch's turns until end releases them. It renews them only while the staging makes progress, so
// that a hung staging does not block others.
func (s *stocker) holdTurns(dir *stock.Dir) (end func()) {
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for seen := s.steps.Load(); pause.For(ctx, attr.StagingTurn/4); {
			if now := s.steps.Load(); now != seen {
				seen = now
				dir.Renew()
			}
		}
	})
	return func() {
		stop()
		wg.Wait()
		dir.Release()
	}
}

// find returns the files that the stock has, and those that this staging must write. The rest wait for the next round,
// or are left to the plain copy.
func (s *stocker) find(ctx context.Context, dir *stock.Dir, files []*stocked) (there, missing []*stocked) {
	if s.Fresh {
		return nil, files
	}
	for len(files) > 0 {
		others := make([]uint64, len(files))
		for i, x := range files {
			others[i] = x.Other
		}
		if dir.Find(wanted(files)) != nil {
			s.leave(&s.plain, files...)
			break
		}
		var unhashed []*stocked
		for i, x := range files {
			if x.Other != 0 && x.Other != others[i] {
				x.tries++
			}
			switch {
			case x.Outcome == wire.StatusNotFound || x.tries > mostTries:
				missing = append(missing, x)
			case !x.Sum.Known(): // hash the source even if the file has to wait
				unhashed = append(unhashed, x)
			case x.Outcome == wire.StatusOK:
				there = append(there, x)
			default:
				s.leave(&s.waiting, x)
			}
		}
		files = s.each(ctx, unhashed, s.hash)
	}
	return there, missing
}

func wanted(files []*stocked) []*stock.File {
	all := make([]*stock.File, len(files))
	for i, x := range files {
		all[i] = &x.File
	}
	return all
}

// each calls step for several files at a time, and returns the files for which it succeeded. The others are left to
// the plain copy, unless they failed for lack of space.
func (s *stocker) each(ctx context.Context, files []*stocked, step func(context.Context, *stocked) error) (passed []*stocked) {
	errs := make([]error, len(files))
	_ = parallel.For(len(files), cap(s.tokens), func(i int) error { // errors are collected in errs
		s.tokens <- struct{}{}
		defer func() { <-s.tokens }()
		if errs[i] = ctx.Err(); errs[i] == nil {
			errs[i] = step(ctx, files[i])
		}
		return nil
	})
	for i, x := range files {
		switch {
		case errs[i] == nil:
			passed = append(passed, x)
		case isFull(errs[i]):
			s.plan.Done(ctx, x.step, errs[i])
		default:
			s.leave(&s.plain, x)
		}
	}
	return passed
}

// leave appends files to s.waiting or s.plain, to be handled later.
func (s *stocker) leave(list *[]*stocked, files ...*stocked) {
	s.left.Lock()
	defer s.left.Unlock()
	*list = append(*list, files...)
}

// show reports progress on a file.
func (s *stocker) show(x *stocked, bytes int64) {
	x.shown += bytes
	s.steps.Add(1)
	s.copier.moved(0, bytes)
}
