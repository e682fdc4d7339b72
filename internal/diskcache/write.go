package diskcache

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"slices"
	"syscall"
	"time"

	"rfs/internal/base/pause"
)

const (
	// maxQueued bounds the memory of the pieces that wait for the disk, in bytes.
	maxQueued = 64 << 20
	// queueTime is how long a read waits for a full queue to make progress.
	queueTime = 250 * time.Millisecond
	// A segment counts as at least 1/leastShare of a full one, which limits the number of open files.
	leastShare = 8
)

// A queue holds the writer's pending jobs.
type queue struct {
	jobs    []job
	bytes   int
	moved   chan struct{} // closed when the next job has ended; nil: nobody waits
	restEnd time.Time     // reads do not wait for the queue before this time
	open    *segment      // the segment that receives the next piece; nil if a new one is needed
}

func (q *queue) isFull() bool { return q.bytes >= maxQueued }

// A job is work for the writer.
type job struct {
	do  func(*writer) error
	end func(error) // called with mu held, even if do never ran; may be nil
}

// push queues a job. mu is held.
func (s *Store) push(j job) {
	if s.down != nil {
		s.endJob(j, s.down)
		return
	}
	s.queue.jobs = append(s.queue.jobs, j)
	pause.Signal(s.wake)
}

// endJob reports a job's result, and wakes the reads that wait for the queue. mu is held.
func (s *Store) endJob(j job, err error) {
	if j.end != nil {
		j.end(err)
	}
	if s.queue.moved != nil {
		close(s.queue.moved)
		s.queue.moved = nil
	}
}

// awaitQueue waits until the writer has ended a job. It releases mu meanwhile.
func (s *Store) awaitQueue(ctx context.Context, insist bool) {
	if s.queue.moved == nil {
		s.queue.moved = make(chan struct{})
	}
	moved, wait := s.queue.moved, queueTime
	if insist {
		wait = restTime
	}
	_ = s.unlocked(func() error { pause.Until(ctx, wait, moved); return nil })
	if s.queue.moved != moved || ctx.Err() != nil {
		return
	}
	if !time.Now().Before(s.queue.restEnd) {
		s.counts.Faults++
	}
	if s.queue.restEnd = time.Now().Add(restTime); insist {
		s.restEnd = s.queue.restEnd
	}
}

// A writer owns the directory, and makes all changes there.
type writer struct {
	*Store
	dir     Dir
	files   map[*segment]bool // the segments whose data files are open
	next    uint32            // the number of the next segment
	records File              // the index of the open segment
	end     int               // the size of the open segment's data file
}

// run opens the directory and carries out jobs until ctx ends. After a failure it closes all files, and begins again.
func (s *Store) run(ctx context.Context, tried chan<- struct{}) {
	defer close(s.ended)
	for rest := (pause.Growing{First: restTime, Last: time.Minute}); ; {
		w := &writer{Store: s, files: map[*segment]bool{}}
		err := w.load()
		if err == nil {
			pause.Signal(tried)
			err = w.serve(ctx)
		}
		w.close(err)
		pause.Signal(tried)
		if !pause.For(ctx, rest.Next()) {
			return
		}
	}
}

func (w *writer) serve(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for q := &w.queue; ; {
		if len(q.jobs) == 0 {
			if pause.Unlocked(ctx, &w.mu, w.wake) != nil && len(q.jobs) == 0 {
				return errClosed
			}
			continue
		}
		j := q.jobs[0]
		q.jobs[0], q.jobs = job{}, q.jobs[1:]
		err := w.unlocked(func() error { return j.do(w) })
		if w.endJob(j, err); errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
			w.noteFull()
		} else if err != nil {
			return err
		}
	}
}

// noteFull caps the store at its current size for fullTime. mu is held.
func (w *writer) noteFull() {
	r := &w.admission
	if r.fullEnd.IsZero() {
		w.cfg.Log.Warn("the cache's disk is full: free some space, or lower cache_size")
	}
	if !time.Now().Before(r.fullEnd) {
		w.counts.Faults++
	}
	r.fits, r.fullEnd = 0, time.Now().Add(fullTime)
	for _, g := range w.segments {
		r.fits += g.cost
	}
}

// close marks the store as down, fails the queued jobs, and closes all files and the directory.
func (w *writer) close(why error) {
	w.mu.Lock()
	news := w.down == nil || w.down.Error() != why.Error()
	if w.down = why; news && !errors.Is(why, errClosed) {
		w.counts.Faults++
		w.cfg.Log.Warn("the cache is not used; the mount tries again by itself", "err", why)
	}
	for _, j := range w.queue.jobs {
		w.endJob(j, why)
	}
	for _, g := range w.segments {
		w.admission.used -= g.cost
	}
	w.index, w.segments, w.queue.jobs, w.queue.open = nil, nil, nil, nil
	w.mu.Unlock()
	w.closeRecords()
	for g := range w.files {
		_ = g.data.Close() // bytes that the disk has lost fail their checksums
	}
	if w.dir != nil {
		_ = w.dir.Close() // nothing was written through it
	}
}

func (w *writer) closeRecords() {
	if w.records != nil {
		_ = w.records.Close() // a lost record only costs a cache miss
		w.records = nil
	}
}

// load opens the directory and reads the index, newest segment first. It removes the segments that are damaged or do
// not fit.
func (w *writer) load() (err error) {
	if w.dir, err = w.cfg.Dir(); err != nil {
		return err
	}
	numbers, err := w.list()
	if err != nil {
		return err
	}
	index, segments, used := map[Key]pieceAddr{}, map[uint32]*segment{}, int64(0)
	for _, number := range slices.Backward(numbers) {
		w.next = max(w.next, number+1)
		g := &segment{number: number}
		all := w.readIndex(g)
		if len(all) == 0 || used+g.cost > w.cfg.Size {
			if err := w.remove(g); err != nil {
				return err
			}
			continue
		}
		segments[number], used, g.keys = g, used+g.cost, make([]Key, 0, len(all))
		for _, r := range slices.Backward(all) {
			if _, newer := index[r.Key]; !newer {
				index[r.Key], g.keys = pieceAddr{segment: number, off: r.off}, append(g.keys, r.Key)
			}
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.index, w.segments, w.down = index, segments, nil
	w.admission.used += used
	w.cfg.Log.Info("the cache is in use", "pieces", len(index), "bytes", used)
	return nil
}

// list returns the numbers of the segments in the directory, in order.
func (w *writer) list() (numbers []uint32, err error) {
	names, err := w.dir.List()
	for _, name := range names {
		if n, ok := numberOf(name); ok {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return slices.Compact(numbers), err
}

// readIndex opens a segment and sets its cost. It returns the valid records whose pieces lie within the data file, or
// nil if the segment cannot be read.
func (w *writer) readIndex(g *segment) (all []record) {
	data, err := w.dir.Open(fileName(g.number, dataSuffix))
	if err != nil {
		return nil
	}
	g.data, w.files[g] = data, true
	index, err := w.dir.Open(fileName(g.number, indexSuffix))
	if err != nil {
		return nil
	}
	defer index.Close()
	size, err := data.Size()
	if err != nil {
		return nil
	}
	// After a read error, the records that were read so far are still used.
	b, _ := io.ReadAll(io.NewSectionReader(index, 0, (size/sumSize+1)*recordSize))
	for r := range slices.Chunk(b, recordSize) {
		if r, ok := decodeRecord(r); ok && int64(r.off)+int64(r.Size) <= size {
			all, g.cost = append(all, r), g.cost+Cost(r.Size)
		}
	}
	g.cost = max(g.cost, size+int64(len(b)), w.segmentSize/leastShare)
	return all
}

// append writes a piece, and then its record.
func (w *writer) append(a *arrival) error {
	g := w.queue.open // only the writer changes it
	if g == nil || g.cost+Cost(a.Size) > w.segmentSize {
		if err := w.begin(); err != nil {
			return err
		}
		g = w.queue.open
	}
	sums, off := blocks(a.Size)*sumSize, offsetAfter(w.end, a.Size)
	b := a.buf.mem[blockSize-sums:][:sums+a.Size]
	putSums(b, a.Key, a.bytes())
	if _, err := g.data.WriteAt(b, int64(off-sums)); err != nil {
		return err
	}
	if _, err := w.records.WriteAt(record{a.Piece, uint32(off)}.encode(), int64(len(g.keys))*recordSize); err != nil {
		return err
	}
	w.end = off + a.Size
	w.mu.Lock()
	defer w.mu.Unlock()
	w.admission.clock++
	w.index[a.Key] = pieceAddr{segment: g.number, off: uint32(off)}
	g.keys, g.cost, g.used = append(g.keys, a.Key), g.cost+Cost(a.Size), w.admission.clock
	w.counts.Written += int64(a.Size)
	return nil
}

// begin opens a new segment for appending, unless the open segment is still empty.
func (w *writer) begin() (err error) {
	if g := w.queue.open; g != nil && len(g.keys) == 0 {
		return nil
	}
	g := &segment{number: w.next}
	w.next++
	if g.data, err = w.dir.Create(fileName(g.number, dataSuffix)); err != nil {
		return err
	}
	w.files[g] = true
	records, err := w.dir.Create(fileName(g.number, indexSuffix))
	if err != nil {
		return cmp.Or(w.remove(g), err)
	}
	w.closeRecords()
	w.records, w.end = records, 0
	w.mu.Lock()
	defer w.mu.Unlock()
	w.segments[g.number], w.queue.open = g, g
	return nil
}

// remove removes the files of a segment that is not in the index.
func (w *writer) remove(g *segment) error {
	if w.files[g] {
		_ = g.data.Close() // its bytes are not needed
		delete(w.files, g)
	}
	for _, suffix := range []string{indexSuffix, dataSuffix} {
		if err := w.dir.Remove(fileName(g.number, suffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func (w *writer) dropAll() error {
	w.mu.Lock()
	for _, g := range w.segments {
		w.admission.used -= g.cost
	}
	w.index, w.segments, w.queue.open = map[Key]pieceAddr{}, map[uint32]*segment{}, nil
	w.admission.fullEnd = time.Time{}
	w.mu.Unlock()
	w.closeRecords()
	for _, g := range slices.SortedFunc(maps.Keys(w.files), func(a, b *segment) int { return cmp.Compare(a.number, b.number) }) {
		if err := w.remove(g); err != nil {
			return err
		}
	}
	return nil
}
