package chunkstore

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"

	"rfs/chunkstore/internal/pagelog"
	"rfs/internal/vfs"
)

// The catalog is a second copy of the versions in the index, from which Rebuild makes a new one. It is a history:
// replaying its files in order, and then the log, gives each version its last state.
//
// Each checkpoint appends the versions that have changed. A history would grow for ever, so the catalog begins a new
// file from time to time, into which the checkpoints also copy the index, piece by piece. When the copy has reached the
// end of the index, the file is whole, and the older ones are removed:
//
//	file 1   | changes, copy ... | changes | changes |
//	file 2                                           | changes, copy a-k | changes, copy l-z | changes |
//	                                                                                         file 1 is removed
//
// Each entry has one op, so that a damaged page loses only the some 60 versions in it.

const catalogDir = "catalog"

// A catalogState describes the catalog's newest file.
type catalogState struct {
	File  uint32 `json:"file"`
	Pages uint32 `json:"pages"`
	// Next is the index key at which the copy goes on.
	Next []byte `json:"next"`
	// Whole is the number of pages at which the copy ended, or 0 until then.
	Whole uint32 `json:"whole"`
	// Damaged is set if an older file has lost pages. The copy then goes on even if nothing changes.
	Damaged bool `json:"damaged"`
}

const (
	// minCatalogPages is how far a whole file grows at least before the next one begins.
	minCatalogPages = 64
	// urgentCopy is how many bytes a checkpoint copies at least while the catalog is damaged.
	urgentCopy = 4 << 20
)

func catalogName(file uint32) string { return fmt.Sprintf("%s/%010d", catalogDir, file) }

// outgrown reports whether it is time for the next file.
func (c catalogState) outgrown() bool {
	return c.Whole > 0 && c.Pages > c.Whole+max(c.Whole/2, minCatalogPages)
}

// afterDamage returns the state that replaces all files so far.
func (c catalogState) afterDamage() catalogState {
	return catalogState{File: c.File + 1, Damaged: true}
}

// extendCatalog appends the versions among the ops of the log's generation last.Log, and the next piece of the copy.
func (s *Store) extendCatalog(j *journal, last checkpoint, ops change) (_ catalogState, err error) {
	c := last.Catalog
	if c.outgrown() {
		c = catalogState{File: c.File + 1}
	}
	if st, err := s.o.FS.Stat(s.path(catalogName(c.File))); c.Pages > 0 && (errors.Is(err, fs.ErrNotExist) || err == nil && st.Size() < int64(c.Pages)*pagelog.PageSize) {
		s.log.Warn("catalog is missing or cut short: it is written anew", "file", catalogName(c.File))
		c = c.afterDamage()
	}
	copying := c.Whole == 0 && !s.checkpoints.converting.Load()
	if copying {
		budget := max(len(ops), pagelog.PageSize)
		if c.Damaged {
			budget = max(budget, urgentCopy)
		}
		if c.Next, err = s.copyIndex(&ops, c.Next, budget); err != nil {
			return c, badIndex(s.o.Dir, err)
		}
	}
	synced, err := s.readSynced()
	if err != nil {
		return c, badIndex(s.o.Dir, err)
	}
	if err := j.sync(); err != nil { // like the index, the copy must not get ahead of the log
		return c, err
	}
	if c.Pages, err = s.appendCatalog(c, ops, last.Log, synced); copying && c.Next == nil {
		c.Whole, c.Damaged = c.Pages, false
	}
	return c, err
}

// copyIndex adds about n bytes of the index's versions to c, starting at the key from. It returns the key of the next
// version, or nil at the end.
func (s *Store) copyIndex(c *change, from []byte, n int) (next []byte, failed error) {
	end := len(*c) + n
	for k, v := range s.entries(versionsFrom(from), &failed) {
		if len(*c) >= end {
			return slices.Clone(k), nil
		}
		c.set(k, v)
	}
	return nil, failed
}

// appendCatalog durably appends the versions among ops to the file of c, and returns its number of pages. The last
// entry says that the catalog now covers the log up to the given generation. It is written after the others are flushed,
// so that a reader does not take a damaged page among them for the end of the file.
func (s *Store) appendCatalog(c catalogState, ops change, generation uint32, synced uint64) (pages uint32, err error) {
	f, err := s.openCatalog(c)
	if err != nil {
		return 0, err
	}
	w := pagelog.NewWriter(pagelog.Options{File: f, Generation: c.File, Pages: c.Pages})
	for len(ops) > 0 {
		o, rest := ops.first()
		if o.ofVersion() {
			w.Append(ops[:len(ops)-len(rest)])
		}
		ops = rest
	}
	_ = w.Sync() // the next Sync returns its error
	var covers change
	covers.add(opCovers, be.AppendUint32(nil, generation), be.AppendUint64(nil, synced))
	w.Append(covers)
	return w.Pages(), errors.Join(w.Sync(), f.Close())
}

// openCatalog opens or creates the file of c. It first removes what an interrupted checkpoint has added after c.
func (s *Store) openCatalog(c catalogState) (f vfs.File, err error) {
	if err := s.o.FS.Mkdir(s.path(catalogDir)); err != nil {
		return nil, err
	}
	if err := s.removeCatalogs(func(file uint32) bool { return file > c.File || file == c.File && c.Pages == 0 }); err != nil {
		return nil, err
	}
	if c.Pages == 0 {
		if err := errors.Join(vfs.WriteFile(s.o.FS, s.o.Dir, catalogName(c.File), nil), s.o.FS.SyncDir(s.path(catalogDir))); err != nil {
			return nil, err
		}
	}
	if f, err = s.o.FS.Open(s.path(catalogName(c.File)), vfs.ReadWrite); err != nil {
		return nil, err
	}
	size, err := f.Size()
	if want := int64(c.Pages) * pagelog.PageSize; size > want {
		err = errors.Join(f.Truncate(want), f.Sync())
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// catalogFiles returns the numbers of the catalog's files, in order.
func (s *Store) catalogFiles() (files []uint32, err error) {
	names, err := s.o.FS.List(s.path(catalogDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, name := range names {
		if n, err := strconv.ParseUint(name, 10, 32); err == nil {
			files = append(files, uint32(n))
		}
	}
	return files, err
}

// removeCatalogs removes files, the oldest first: a file without its successors would bring deleted versions back.
func (s *Store) removeCatalogs(match func(file uint32) bool) error {
	files, err := s.catalogFiles()
	for _, file := range files {
		if err == nil && match(file) {
			err = errors.Join(s.o.FS.Remove(s.path(catalogName(file))), s.o.FS.SyncDir(s.path(catalogDir)))
		}
	}
	return err
}

// lostCatalogPages reads the catalog up to the state c, and counts the pages that are damaged or missing.
func (s *Store) lostCatalogPages(c catalogState) (lost int, err error) {
	files, err := s.catalogFiles()
	if err != nil {
		return 0, err
	}
	lost = int(c.Pages)
	for _, file := range files {
		if file > c.File || file < c.File && (c.Whole > 0 || c.Damaged) {
			continue
		}
		err := s.readPages(catalogName(file), func(src *pageFile) error {
			if file == c.File {
				src.Size = min(src.Size, int64(c.Pages)*pagelog.PageSize)
			} else {
				lost += int(src.Size / pagelog.PageSize)
			}
			sum, err := src.Entries(file, func([]byte) error { return nil })
			lost -= int(sum.Pages) - sum.Lost
			return err
		})
		if err != nil {
			return 0, err
		}
	}
	return lost, nil
}

// scrubCatalog has the catalog written anew if it is damaged.
func (s *Store) scrubCatalog() error {
	cs := &s.checkpoints
	cs.turn <- struct{}{}
	c := cs.last.Catalog
	<-cs.turn
	lost, err := s.lostCatalogPages(c)
	if lost == 0 {
		return err
	}
	s.log.Warn("catalog has damaged pages: it is written anew", "pages", lost)
	return s.checkpointIf(func(*journal) bool {
		cs.last.Catalog = cs.last.Catalog.afterDamage()
		return true
	})
}
