package chunkstore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"rfs/chunkstore/internal/pagelog"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
)

const (
	logDir = "log"
	// maxLoggedPayload is the longest payload that is copied into the log. maxLoggedPerFlush bounds their sum between
	// two flushes: beyond it, one more flush costs less than writing the bytes twice.
	maxLoggedPayload  = 128 << 10
	maxLoggedPerFlush = 1 << 20
	// maxDeferred bounds journal.deferred, and with it the number of shards that Open must look at.
	maxDeferred = 8 << 20
)

func logName(generation uint32) string { return fmt.Sprintf("%s/%d", logDir, generation%2) }

// A journal writes the log of a store of format 2. The log has generations, which use two files by turns. A checkpoint
// begins a new generation and then makes the previous one unnecessary, so that the next one can overwrite it.
type journal struct {
	files [2]vfs.File
	limit int64         // the size of a generation at which a checkpoint is due
	due   chan struct{} // asks for a checkpoint
	// covered has the files with writes of which the log has copies. Only a checkpoint must flush them.
	covered dirtySet
	logged  atomic.Int64 // bytes of payload that were offered to the log since the last flush
	fill    atomic.Int64 // how many times the generation has reached its limit

	mu         sync.Mutex
	generation uint32
	writer     *pagelog.Writer // nil until the first rotate
	replayed   uint32          // until then: the pages of the generation that Open has read
	end        logEnd          // as of the last append
	deferred   change          // the generation's ops that its checkpoint needs
}

// openJournal opens the two files of the log.
func (s *Store) openJournal() (_ *journal, err error) {
	j := &journal{limit: min(max(s.capacity/128, 256<<10), 64<<20), due: s.checkpoints.due}
	if !s.OnDisk() {
		j.limit = min(j.limit, maxDeferred) // the files take memory, and have no payloads
	}
	for i := range j.files {
		if j.files[i], err = s.o.FS.Open(s.path(logName(uint32(i))), vfs.ReadWrite); err != nil {
			return nil, errors.Join(err, j.close())
		}
	}
	return j, nil
}

// createJournal empties the log, and durably begins the given generation.
func (s *Store) createJournal(generation uint32) (*journal, error) {
	if err := s.o.FS.Mkdir(s.path(logDir)); err != nil {
		return nil, err
	}
	for i := range uint32(2) {
		f, err := s.o.FS.Create(s.path(logName(i)))
		if err != nil {
			return nil, err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return nil, err
		}
	}
	j, err := s.openJournal()
	if err != nil {
		return nil, err
	}
	j.generation = generation - 1
	j.rotate()
	if err := errors.Join(j.sync(), s.o.FS.SyncDir(s.path(logDir)), s.o.FS.SyncDir(s.o.Dir)); err != nil {
		return nil, errors.Join(err, j.close())
	}
	return j, nil
}

func (j *journal) close() (err error) {
	for _, f := range j.files {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// takesPayload reports whether a payload of n bytes should be copied into the log.
func (j *journal) takesPayload(n int) bool {
	return n <= maxLoggedPayload && j.logged.Add(int64(n)) <= maxLoggedPerFlush
}

// A logEnd is a generation << 32 | its number of pages.
type logEnd uint64

func endOf(generation, pages uint32) logEnd { return logEnd(generation)<<32 | logEnd(pages) }

// append adds an entry to the log. It returns the log's end if that has moved since the last call, and otherwise 0.
func (j *journal) append(c change) (moved logEnd, err error) {
	j.mu.Lock()
	w := j.writer
	w.Append(c)
	j.deferred.addDeferred(c)
	pages := w.Pages()
	if end := endOf(j.generation, pages); end != j.end {
		moved, j.end = end, end
	}
	fill := max(int64(pages)*pagelog.PageSize/j.limit, int64(len(j.deferred)/maxDeferred))
	j.fill.Store(fill)
	j.mu.Unlock()
	if fill > 0 {
		pause.Signal(j.due)
	}
	return moved, w.Spill()
}

// addDeferred adds the ops of entry that a checkpoint carries into the catalog and the stored free lists.
func (c *change) addDeferred(entry change) {
	for o := range entry.ops() {
		if o.ofVersion() || o.kind == opTake || o.kind == opFree {
			c.add(o.kind, o.key, o.value)
		}
	}
}

// sync makes all entries so far durable.
func (j *journal) sync() error {
	j.mu.Lock()
	w := j.writer
	j.mu.Unlock()
	if w == nil {
		return nil
	}
	return w.Sync()
}

// clearNext empties the file of the next generation. A power cut may have left torn pages of that generation in it,
// and nothing else. A second torn write could complete one of them.
func (j *journal) clearNext() error {
	f := j.files[(j.generation+1)%2]
	return errors.Join(f.Truncate(0), f.Sync())
}

// rotate begins the next generation, and returns the deferred ops of the one that ends. The checkpoint of the
// generation before that one must be complete.
func (j *journal) rotate() (deferred change) {
	j.mu.Lock()
	defer j.mu.Unlock()
	pages := j.replayed
	if j.writer != nil {
		pages = j.writer.Pages()
	}
	j.generation++
	j.writer = pagelog.NewWriter(pagelog.Options{
		File: j.files[j.generation%2], Generation: j.generation, After: j.writer, Ahead: roundToBlocks(int(j.limit / 64)),
	})
	var first change
	first.add(opFollows, nil, le.AppendUint32(nil, pages))
	j.writer.Append(first)
	j.fill.Store(0)
	deferred, j.deferred = j.deferred, nil
	return deferred
}
