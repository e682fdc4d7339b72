package chunkstore

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"rfs/chunkstore/internal/pagelog"
	"rfs/chunkstore/internal/space"
)

// A history is Rebuild's replay of the catalog and the log. It skips damaged pages. Their versions are then missing or
// in an earlier state, and those that they deleted come back unless their blocks have a new owner.
type history struct {
	*rebuilder
	covered uint32 // the last generation of the log that has been replayed, from either source
	unsaved change // the ops that the catalog lacks
}

// replayHistory applies the catalog and the log to the new index. The next Open verifies the payloads that no Sync has
// covered.
func (b *rebuilder) replayHistory() error {
	s, h := b.s, history{rebuilder: b}
	files, err := s.catalogFiles()
	if err != nil {
		return err
	}
	var newest catalogState
	for _, newest.File = range files {
		if st, err := s.o.FS.Stat(s.path(catalogName(newest.File))); err == nil {
			b.total += st.Size()
		}
	}
	for _, file := range files {
		if err := h.replayCatalog(file); err != nil {
			return err
		}
	}
	log, err := h.replayLog()
	if err != nil {
		return err
	}
	if err := h.dropHomeless(); err != nil {
		return err
	}
	if !h.isComplete() {
		if err := s.forgetTenure(); err != nil {
			return err
		}
	}
	var written dirtySet
	if err := s.restoreCopies(log, &written); err != nil {
		return err
	}
	if err := syncFiles(append(written.take(), s.sums)); err != nil {
		return err
	}
	return h.restartLog(newest.afterDamage())
}

// isComplete reports whether the replay has met nothing that may have cost a flushed version.
func (h *history) isComplete() bool {
	_, first := h.s.o.FS.Stat(h.s.path(logName(0)))
	_, second := h.s.o.FS.Stat(h.s.path(logName(1)))
	return first == nil && second == nil && h.rep.BadHeaders+h.rep.Dropped == 0
}

// restartLog saves the log's versions in a new file of the catalog, and begins a new log.
func (h *history) restartLog(catalog catalogState) (err error) {
	if catalog.Pages, err = h.s.appendCatalog(catalog, h.unsaved, h.covered, h.last); err != nil {
		return err
	}
	// The old index must go before its log does: it could take a part of the log for the whole.
	if err := h.s.setIndexAside(); err != nil {
		return err
	}
	j, err := h.s.createJournal(h.covered + 1)
	if err != nil {
		return err
	}
	var c change
	c.setCheckpoint(checkpoint{Log: h.covered + 1, Catalog: catalog})
	return errors.Join(j.close(), h.s.writeIndex(c))
}

func (h *history) replayCatalog(file uint32) error {
	var batch change
	err := h.s.readPages(catalogName(file), func(src *pageFile) error {
		sum, err := src.Entries(file, func(entry []byte) (err error) {
			switch o, _ := change(entry).first(); {
			case o.ofVersion():
				batch.add(o.kind, o.key, o.value)
			case o.kind == opCovers && o.wellFormed():
				h.covered, h.last = be.Uint32(o.key), max(h.last, be.Uint64(o.value))
			}
			if len(batch) > 256<<10 {
				err = cmp.Or(h.s.writeIndex(batch), h.progress(int64(len(batch))))
				batch = batch[:0]
			}
			return err
		})
		h.noteDamage(catalogName(file), sum)
		return err
	})
	return cmp.Or(err, h.s.writeIndex(batch), h.progress(int64(len(batch))))
}

// replayLog applies and returns the generations that the catalog does not cover.
func (h *history) replayLog() (log []generation, err error) {
	numbers := make([]uint32, 2)
	for i := range numbers {
		err := h.s.readPages(logName(uint32(i)), func(src *pageFile) (err error) {
			numbers[i], err = src.Newest()
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(numbers)
	for _, number := range numbers {
		if number <= h.covered {
			continue
		}
		if number > h.covered+1 {
			h.rep.problem(&h.rep.BadHeaders, "the catalog is missing or cut short: it lacks %d checkpoints", number-h.covered-1)
		}
		g, err := h.s.readGeneration(number)
		if err != nil {
			return nil, err
		}
		h.noteDamage(logName(number), g.Summary)
		h.covered, h.last, h.unsaved = number, max(h.last, g.synced), append(h.unsaved, g.deferred()...)
		log = append(log, g)
	}
	return log, h.s.writeIndex(h.unsaved)
}

func (h *history) noteDamage(name string, sum pagelog.Summary) {
	if sum.Lost > 0 {
		h.rep.problem(&h.rep.BadHeaders, "%d pages of %s are damaged", sum.Lost, name)
	}
}

// dropHomeless drops the versions whose segment is lost, or whose blocks belong to a later version.
func (h *history) dropHomeless() error {
	var drops change
	used, twice, contested := map[uint32]bitset{}, map[uint32]bitset{}, map[uint32][]foundVersion{}
	err := h.eachExtent(func(v foundVersion, e space.Extent) {
		switch {
		case h.s.checkExtent(e) != nil || h.s.segment(e.Segment).made:
			h.rep.problem(&h.rep.Dropped, "dropped: %v %v: segment %d is lost", v.key, v.rec.tag(), e.Segment)
			drops.deleteVersion(v.key, v.rec)
			return
		case used[e.Segment] == nil:
			used[e.Segment] = h.s.newBitset()
		case used[e.Segment].overlaps(e):
			if twice[e.Segment] == nil {
				twice[e.Segment] = h.s.newBitset()
			}
			twice[e.Segment].add(e)
		}
		used[e.Segment].add(e)
	})
	if err == nil && len(twice) > 0 {
		err = h.eachExtent(func(v foundVersion, e space.Extent) {
			if blocks := twice[e.Segment]; blocks != nil && h.s.checkExtent(e) == nil && blocks.overlaps(e) {
				contested[e.Segment] = append(contested[e.Segment], v)
			}
		})
	}
	for _, seg := range slices.Sorted(maps.Keys(contested)) {
		_, stale := h.disjoint(contested[seg])
		for _, v := range stale {
			drops.deleteVersion(v.key, v.rec)
		}
	}
	h.unsaved = append(h.unsaved, drops...)
	return cmp.Or(err, h.s.writeIndex(drops))
}

// eachExtent calls f for each version of the new index that has blocks.
func (h *history) eachExtent(f func(foundVersion, space.Extent)) (failed error) {
	for key, recs := range h.s.shards(nil, &failed) {
		for _, r := range recs {
			if e := r.extent(); e.First.Len > 0 {
				f(foundVersion{key, r}, e)
			}
		}
		if err := h.ctx.Err(); err != nil {
			return err
		}
	}
	return failed
}
