package group

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3/raftpb"

	"rfs/raftmeta/attr"
)

// applyChanges bounds the changes of a batch, unless one command has more. Reads wait for the whole batch. Most changes write about
// five keys.
const applyChanges = 64

// apply applies committed entries, batch by batch.
func (g *Group) apply(ents []*raftpb.Entry) error {
	var batch []Entry
	sum := 0
	for _, raw := range ents {
		e, changes, err := decode(g.machine, g.rlog, raw)
		if err != nil {
			return err
		}
		if sum += changes; sum > applyChanges && len(batch) > 0 {
			if err := g.applyBatch(batch); err != nil {
				return err
			}
			batch, sum = batch[:0], changes
		}
		if raw.GetType() != raftpb.EntryNormal {
			if e.Change, err = g.applyChange(raw); err != nil {
				return err
			}
		}
		batch = append(batch, e)
	}
	if len(batch) == 0 {
		return nil
	}
	return g.applyBatch(batch)
}

// decode returns an entry of a log with its command, if it has one, and about how many changes it makes.
func decode(m Machine, l *raftLog, raw *raftpb.Entry) (e Entry, changes int, err error) {
	e = Entry{Index: raw.GetIndex(), Term: raw.GetTerm()}
	if raw.GetType() != raftpb.EntryNormal || len(raw.GetData()) == 0 {
		return e, 1, nil
	}
	e.Command, changes, err = m.Decode(raw.GetData())
	if err != nil && !errors.Is(err, attr.ErrTooOld) {
		err = l.corrupt("entry %d is not a command: %v", e.Index, err)
	}
	return e, changes, err
}

// applyBatch applies entries in one batch, then answers.
func (g *Group) applyBatch(batch []Entry) error {
	unpin, err := g.pinTables()
	if err != nil {
		return err
	}
	defer unpin()
	answers, err := g.machine.Apply(batch)
	if err != nil {
		return err
	}
	g.applied = g.machine.Applied()
	if term := g.applied.Term; g.leading && !g.serves.Load() && term == g.raft.BasicStatus().HardState.GetTerm() {
		g.resigned = make(chan struct{})
		g.serves.Store(true)
		g.cfg.Lead(term)
	}
	for _, e := range batch {
		if e.Change != nil {
			g.changeApplied(e.Change)
		}
	}
	for _, a := range answers {
		g.answer(a.To, a.Response)
	}
	return nil
}

// pinTables keeps the store's tables in use during a batch; another goroutine lets go of them. When a compaction has replaced a table, its last
// reader drops it from Pebble's cache, block by block. If that reader were a look-up of the batch, all commands and reads would wait for it.
func (g *Group) pinTables() (unpin func(), err error) {
	it, err := g.db.NewIter(&pebble.IterOptions{LowerBound: []byte{0}, UpperBound: []byte{1}})
	return func() { g.wg.Go(func() { _ = it.Close() }) }, err
}
