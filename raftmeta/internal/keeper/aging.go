package keeper

import (
	"cmp"
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// An ager carries out the rules of `rfs purge`. For each rule it scans the tree periodically, page by page, and
// proposes the removal of the old files on each page. A scan can take hours, so the state records how far it has come,
// and the next leader goes on from there.
type ager struct {
	*term
	scans map[ruleID]*ageScan
}

// ruleID distinguishes a rule from one that replaces it.
type ruleID struct {
	account uint64
	from    int64
	older   int64
}

// An ageScan is the scan of one rule.
type ageScan struct {
	next    time.Time          // when it begins
	cursor  *metapb.ScanCursor // nil: it has not begun
	saved   time.Time          // when the state last got the cursor; zero if it has none
	removed int
}

const (
	// A tree is scanned scansPerAge times within the age limit of its rule, but the time between two scans stays
	// between leastPause and mostPause.
	scansPerAge           = 32
	leastPause, mostPause = 10 * time.Second, 6 * time.Hour
	// expireStep is how many files a command removes.
	expireStep = 128
	// saveEvery is how often a scan records its cursor, from which the next leader goes on after an election.
	saveEvery = time.Second
)

func (a *ager) pass() rest {
	u, began, more := a.upkeep(), time.Now(), false
	scans := make(map[ruleID]*ageScan, len(u.Rules))
	for _, rule := range u.Rules {
		id := ruleID{rule.GetAccount(), rule.GetFrom(), rule.GetOlder()}
		s := a.scans[id]
		if s == nil {
			s = a.resume(rule)
		}
		if scans[id] = s; u.Paused > 0 || u.Now < rule.GetFrom() || began.Before(s.next) || !a.isCurrent(rule) {
			continue
		}
		if err := a.page(rule, s, u.Now); err != nil {
			a.Log.Warn("the purge of old files has stopped until its next scan", "account", rule.GetAccount(), "err", err)
			s.cursor = nil
		}
		if a.save(rule, s); s.cursor != nil {
			more = true
			continue
		}
		if s.removed > 0 {
			a.Log.Info("old files purged", "account", rule.GetAccount(), "files", s.removed)
		}
		*s = ageScan{next: time.Now().Add(min(max(time.Duration(rule.GetOlder())/scansPerAge, leastPause), mostPause))}
	}
	a.scans = scans
	return goOnIf(more).after(began)
}

// isInherited reports whether a rule stands for those that the tops of a further Raft group inherit.
func (a *ager) isInherited(rule *metapb.AgeRule) bool {
	return !a.isFirst() && rule.GetAccount() == uint64(rfs.RootInode)
}

// isCurrent reports whether a rule can be trusted. A group that was down or cut off may have missed a change of the
// rules that it inherits, and gets some time to hear of it.
func (a *ager) isCurrent(rule *metapb.AgeRule) bool {
	return !a.isInherited(rule) || a.isInTouch(leastPause)
}

// resume returns the scan that an earlier leader has left unfinished, or else a new one.
func (a *ager) resume(rule *metapb.AgeRule) *ageScan {
	cursor, err := a.State.AgeCursor(rfs.InodeID(rule.GetAccount()))
	if err != nil {
		a.Log.Warn("the purge of old files begins its scan again", "account", rule.GetAccount(), "err", err)
	}
	if cursor == nil || err != nil {
		return new(ageScan)
	}
	return &ageScan{cursor: cursor, saved: time.Now().Add(-saveEvery)}
}

// save records the cursor of a scan from time to time, and its end. A scan of one page needs no command. If the command
// fails, the next leader only repeats some pages.
func (a *ager) save(rule *metapb.AgeRule, s *ageScan) {
	due := s.cursor != nil && time.Since(s.saved) >= saveEvery || s.cursor == nil && !s.saved.IsZero()
	if !due || a.ctx.Err() != nil || !a.State.Map().Has(withSavedScans) {
		return
	}
	op := &metapb.Expire{Account: rule.GetAccount(), From: rule.GetFrom(), Reached: cmp.Or(s.cursor, &metapb.ScanCursor{})}
	a.Leader.Execute(a.ctx, &metapb.Command{Op: &metapb.Command_Expire{Expire: op}})
	s.saved = time.Now()
}

// page scans the next page, and removes the files on it that are due.
func (a *ager) page(rule *metapb.AgeRule, s *ageScan, now int64) error {
	scan := &metapb.Scan{Cursor: s.cursor, Kind: &metapb.Scan_Due{Due: &metapb.Due{Now: now, Within: new(int64(0)), Only: rule}}}
	rep, err := a.State.Read(0, &metapb.Query{Op: &metapb.Query_Subtree{Subtree: &metapb.SubtreeQuery{Dir: rule.GetAccount(), Op: &metapb.SubtreeQuery_Scan{Scan: scan}}}})
	if err == nil {
		err = errorOf(rep)
	}
	if err != nil {
		return err
	}
	s.cursor = rep.GetSubtree().GetCursor()
	var files []*metapb.Route
	for path, f := range rep.GetSubtree().Paths() {
		files = append(files, &metapb.Route{Path: []byte(path), Inode: f.GetFacts().GetInode()})
	}
	if len(files) > 0 && a.isInherited(rule) {
		a.CatchUp(a.ctx)
	}
	for len(files) > 0 && a.isCurrent(rule) {
		op := &metapb.Expire{Account: rule.GetAccount(), From: rule.GetFrom(), Files: &metapb.Routes{All: files[:min(len(files), expireStep)]}}
		rep := a.Leader.RecallAndExecute(a.ctx, &metapb.Command{Op: &metapb.Command_Expire{Expire: op}})
		if err := errorOf(rep); err != nil || rep.GetPending() {
			// A client is slow to answer: the next scan finds these files again.
			return err
		}
		for _, st := range rep.GetSubtree().GetOutcomes() {
			if files = files[1:]; wire.Status(st) == wire.StatusOK {
				s.removed++
			}
		}
	}
	return nil
}

// noteNames proposes the next step in which inodes from before version 4 record their names.
func (t *term) noteNames() rest {
	if !t.State.IsNaming() {
		return idle
	}
	began := time.Now()
	return goOnIf(t.execute(&metapb.Command{Op: &metapb.Command_NoteNames{NoteNames: &metapb.NoteNames{}}}) == nil).after(began)
}
