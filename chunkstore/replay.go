package chunkstore

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"rfs"
	"rfs/chunkstore/internal/pagelog"
	"rfs/internal/vfs"
)

// A pageFile is a file of the log or the catalog, as the disk has it.
type pageFile struct {
	pagelog.Source
	unreadable []uint32 // the pages in bad sectors, of those read so far
}

// readPages passes a file to use. A missing file counts as empty.
func (s *Store) readPages(name string, use func(*pageFile) error) error {
	open, err := s.o.FS.Open(s.path(name), vfs.ReadWrite)
	if errors.Is(err, fs.ErrNotExist) {
		return use(new(pageFile))
	} else if err != nil {
		return err
	}
	f := bufferedFile(name, open)
	if direct, err := s.o.FS.Open(s.path(name), vfs.Direct); err == nil {
		f.direct = direct
	}
	defer func() { _ = f.close() }() // nothing was written
	var src pageFile
	if src.Size, err = open.Size(); err != nil {
		return err
	}
	if err := f.sync(); err != nil { // a killed process may have left pages in the cache
		return err
	}
	src.Buffer = alignedBytes(roundToBlocks(int(min(src.Size, 1<<20))))
	src.Read = func(p []byte, off int64) error {
		if err := f.readDisk(off, p); !vfs.BadMedia(err) {
			return err
		}
		return s.salvage(name, p, off, func(at int64, _ error) error {
			src.unreadable = append(src.unreadable, uint32(at/pagelog.PageSize))
			return nil
		})
	}
	return use(&src)
}

// A generation is the content of one file of the log.
type generation struct {
	pagelog.Summary
	entries    []change
	follows    uint32 // the number of pages of the previous generation
	synced     uint64 // the last value of syncedKey
	endUnknown bool   // the page after the last one cannot be read
}

func (s *Store) readGeneration(number uint32) (g generation, err error) {
	err = s.readPages(logName(number), func(src *pageFile) (err error) {
		g.Summary, err = src.Entries(number, func(entry []byte) error { return g.add(slices.Clone(entry)) })
		g.endUnknown = slices.Contains(src.unreadable, g.Pages)
		return err
	})
	return g, err
}

func (g *generation) add(entry change) error {
	for o := range entry.ops() {
		switch {
		case !o.wellFormed():
			return fmt.Errorf("the log has a malformed op of kind %d", o.kind)
		case o.kind == opFollows:
			g.follows = le.Uint32(o.value)
		case o.kind == opSet && slices.Equal(o.key, syncedKey) && len(o.value) == 8:
			g.synced = be.Uint64(o.value)
		}
	}
	g.entries = append(g.entries, entry)
	return nil
}

func (g *generation) deferred() (c change) {
	for _, entry := range g.entries {
		c.addDeferred(entry)
	}
	return c
}

// readLog returns the generations since the last checkpoint: one, or two if the next checkpoint was interrupted. It
// fails if entries are missing that had been flushed. A rebuild could not tell that, so it also forgets the tenure.
func (s *Store) readLog() ([]generation, error) {
	number := s.checkpoints.last.Log
	first, err1 := s.readGeneration(number)
	second, err2 := s.readGeneration(number + 1)
	indexed, err3 := s.readNumber(loggedKey)
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	short := func(number uint32, g generation) bool {
		return endOf(number, g.Pages) < logEnd(indexed) && logEnd(indexed) < endOf(number+1, 0)
	}
	switch {
	case !first.Found || first.Lost > 0 || first.Pages < second.follows || short(number, first):
		return nil, errors.Join(fmt.Errorf("file %s is damaged", logName(number)), s.forgetTenure())
	case second.Lost > 0 || short(number+1, second):
		return nil, errors.Join(fmt.Errorf("file %s is damaged", logName(number+1)), s.forgetTenure())
	case !s.recovery.Clean && (second.endUnknown || first.endUnknown && second.Pages == 0):
		return nil, errors.Join(errors.New("the end of the log is in a bad sector"), s.forgetTenure())
	case second.Found:
		return []generation{first, second}, nil
	}
	return []generation{first}, nil
}

// replay brings the index, the segments and the checksums to the end of the log. It returns the deferred ops of each
// generation.
func (s *Store) replay(j *journal) (deferred []change, err error) {
	if err := s.loadCheckpoint(); err != nil {
		return nil, err
	}
	log, err := s.readLog()
	if err != nil {
		return nil, err
	}
	for i, g := range log {
		for _, entry := range g.entries {
			if err := s.writeIndex(entry); err != nil {
				return nil, err
			}
		}
		deferred = append(deferred, g.deferred())
		j.generation, j.replayed, j.deferred = s.checkpoints.last.Log+uint32(i), g.Pages, deferred[i]
	}
	return deferred, errors.Join(s.loadConversion(), s.restoreCopies(log, &j.covered))
}

// restoreCopies writes the payloads and checksums in the log to their places, and adds the segments to written. The
// index must be at the log's end, because the blocks of a version that it no longer has may belong to another.
func (s *Store) restoreCopies(log []generation, written *dirtySet) error {
	copies := map[rfs.ShardKey][]op{}
	var order []rfs.ShardKey
	for _, g := range log {
		for _, entry := range g.entries {
			for o := range entry.ops() {
				if o.kind == opPayload || o.kind == opSums {
					key := parseShardPrefix(o.key)
					if copies[key] = append(copies[key], o); len(copies[key]) == 1 {
						order = append(order, key)
					}
				}
			}
		}
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	for _, key := range order {
		if err := s.loadAll(w, key); err != nil {
			return err
		}
		for _, o := range copies[key] {
			if r := findSeq(w.all, be.Uint64(o.key[shardPrefixLen:])); r != nil {
				if err := s.restoreCopy(w, r, o, written); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (s *Store) restoreCopy(w *scratch, r record, o op, written *dirtySet) error {
	e := r.extent()
	if err := s.checkExtent(e); err != nil || e.First.Len == 0 {
		return err
	}
	if o.kind == opSums {
		return s.writeSums(r, o.value)
	}
	defer written.add(s.segment(e.Segment).data)
	return s.writePayload(w, e, o.value)
}
