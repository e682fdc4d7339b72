package subtree

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A restore should bring back only what was removed by mistake. The trash also holds files that were removed on
// purpose, and restoring those can do harm: SQLite commits by removing its journal, and undoes the commit if the
// journal reappears. An example for `rfs trash restore run`:
//
//	09:00:00  rm run/old.h5                     stays: Earlier
//	11:59:58  sqlite3 removes run/db-journal    stays: Own, since this process had written it
//	12:00:00  rm -r takes run/db, and then run  come back
//
// A program can also remove its own files by mistake, so files that it removed together with their directory come
// back with that directory. If the directory still exists, the time of the mistake is unknown, so nothing in it
// counts as Earlier.

// AnyRm is the process id that a mount reports for rm(1) and similar programs. They share one id because they write
// no files themselves, and one mistake can start many of them.
const AnyRm = math.MaxUint32

// AnyGit is the process id that a mount reports for git(1), whose processes remove each other's temporary files.
// Restoring a MERGE_HEAD, for example, would turn the next commit into a merge.
const AnyGit = AnyRm - 1

// A Reason says why a restore leaves a name in the trash.
type Reason string

const (
	// Own marks a file that was removed by the process that had written it, or by some program before rm removed the
	// rest of the tree. It also marks the contents of such a directory.
	Own Reason = "own"
	// Earlier marks a file that was already gone when the removal of its directory began.
	Earlier Reason = "earlier"
	// Journal marks an SQLite journal that does not belong to the database that will be next to it after the restore.
	Journal Reason = "journal"
)

const (
	// removalGap is the longest pause that still counts as part of one removal of a tree. A removal may take several
	// commands, or wait for a new leader.
	removalGap = int64(time.Minute)
	// sweepGap replaces removalGap for a program's own files. It is shorter, because removing these may be part of
	// the program's normal work.
	sweepGap = int64(2 * time.Second)
)

// A Skipped is the newest ghost of a path, which a restore leaves in the trash.
type Skipped struct {
	Hit
	Why Reason
}

// Mistaken splits the newest ghosts of all paths into those that a restore brings back and those that it leaves.
// sorted must be the ghosts that passed f. A ghost that f selects by name counts as explicitly requested, and a time
// limit in f turns off the guessing of Earlier.
func (p *Scope) Mistaken(ctx context.Context, sorted []Hit, f *metapb.Filter) (back []Hit, left []Skipped, _ error) {
	var why map[uint64]Reason
	named := p.below()
	if len(f.GetNames()) == 0 {
		why = reasons(sorted, named, f.GetAfter() == 0)
	}
	for _, h := range Newest(sorted) {
		reason := why[h.number()]
		isName := func(name []byte) bool { return string(name) == path.Base(h.Path) }
		if reason == "" && h.Path != named && !slices.ContainsFunc(f.GetNames(), isName) {
			if stale, err := p.isStaleJournal(ctx, h); err != nil {
				return nil, nil, err
			} else if stale {
				reason = Journal
			}
		}
		if reason == "" {
			back = append(back, h)
		} else {
			left = append(left, Skipped{h, reason})
		}
	}
	return back, left, nil
}

// reasons returns the Reason for each ghost that should stay in the trash, keyed by the ghost's number. It assigns
// Earlier only if guess is true.
func reasons(sorted []Hit, named string, guess bool) map[uint64]Reason {
	why := map[uint64]Reason{}
	for _, h := range sorted {
		// A mount cannot see writers on other nodes, so assume that git wrote everything in .git.
		own := h.GetOwn() || h.GetProcess() == AnyGit && strings.Contains(h.Path, ".git/")
		if own && h.Path != named {
			why[h.number()] = Own
		}
	}
	for _, tree := range removedTrees(sorted) {
		slices.SortFunc(tree, func(a, b Hit) int { return cmp.Compare(b.number(), a.number()) })
		markBeforeRm(tree, why)
		if earlier := lastRemoval(tree, why); guess {
			for _, h := range earlier {
				why[h.number()] = cmp.Or(why[h.number()], Earlier)
			}
		}
	}
	for _, h := range sorted { // restoring a file would also restore the directories above it
		for _, above := range h.GetNumbers() {
			if why[above] == Own {
				why[h.number()] = Own
			}
		}
	}
	return why
}

// removedTrees groups the ghosts by their outermost removed directory. Each list starts with that directory, followed
// by the older ghosts at and below it.
func removedTrees(sorted []Hit) map[string][]Hit {
	trees := map[string][]Hit{}
	for _, h := range sorted {
		top := h.Path
		for top != "" && trees[top] == nil {
			top = top[:max(strings.LastIndexByte(top, '/'), 0)]
		}
		switch {
		case top == "" && h.is(attr.TypeDir):
			trees[h.Path] = []Hit{h}
		case top != "" && h.number() < trees[top][0].number():
			trees[top] = append(trees[top], h)
		}
	}
	return trees
}

// markBeforeRm marks as Own the files that other programs removed before rm removed the remaining files of the tree.
// This catches programs with several processes, where one writes a marker file and the next removes it. tree is
// sorted from the newest ghost to the oldest.
func markBeforeRm(tree []Hit, why map[uint64]Reason) {
	found := false
	for _, h := range tree {
		switch by := h.GetProcess(); {
		case by != AnyRm && h.Path == tree[0].Path:
			return
		case by == AnyRm:
			found = found || !h.is(attr.TypeDir)
		case found && by != 0:
			why[h.number()] = Own
		}
	}
}

// lastRemoval finds where the last removal of a tree began, by going back in time, and returns the older ghosts. It
// deletes from why the Own ghosts that were removed together with the tree. A removal includes at least one file, so
// that `rm run/*` and a later `rmdir run` count as one.
func lastRemoval(tree []Hit, why map[uint64]Reason) (earlier []Hit) {
	var top Hit
	var began, swept int64
	hasFile := false
	for i, h := range tree {
		isTop := h.Path == tree[0].Path
		switch {
		case hasFile && (isTop || began-h.GetTime() > removalGap):
			return tree[i:]
		case isTop:
			top, swept = h, h.GetTime()
		case h.GetProcess() == top.GetProcess() && swept-h.GetTime() <= sweepGap:
			swept = h.GetTime()
			delete(why, h.number())
		}
		if why[h.number()] == "" && why[top.number()] == "" {
			began, hasFile = h.GetTime(), hasFile || !h.is(attr.TypeDir)
		}
	}
	return nil
}

// isStaleJournal reports whether a ghost is named like an SQLite journal whose database still exists, or was removed
// at another time. This works even if the removing process is unknown, as with older mounts.
func (p *Scope) isStaleJournal(ctx context.Context, h Hit) (bool, error) {
	i := strings.LastIndexByte(h.Path, '-')
	if i < 0 || !h.is(attr.TypeFile) || !slices.Contains([]string{"-journal", "-wal", "-shm"}, h.Path[i:]) {
		return false, nil
	}
	if live, err := p.filesAt(ctx, h.Path[:i], &metapb.Scan{}); len(live) > 0 || err != nil {
		return true, err
	}
	removed, err := p.filesAt(ctx, h.Path[:i], &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}})
	return len(removed) > 0 && !slices.ContainsFunc(removed, h.wentWith), err
}

// wentWith reports whether a journal was removed together with a database, which then needs it.
func (h Hit) wentWith(db *metapb.Found) bool {
	byOne := h.GetProcess() != 0 && h.GetProcess() == db.GetProcess() &&
		db.GetFacts().GetMtime() <= h.GetFacts().GetUsed() // the removal was the journal's last use
	apart := max(h.GetTime()-db.GetTime(), db.GetTime()-h.GetTime())
	if !strings.HasSuffix(h.Path, "-journal") { // a write-ahead log only repeats commits
		return byOne || apart <= removalGap
	}
	// A commit removes the journal just after writing it, whereas the journal of a crashed program sat idle before
	// its removal.
	idle := h.GetFacts().GetUsed() - h.GetFacts().GetMtime()
	return !h.GetOwn() && (byOne || idle > max(apart, int64(time.Second)))
}

// filesAt returns the regular files that a scan finds at one path from the scope's directory.
func (p *Scope) filesAt(ctx context.Context, name string, scan *metapb.Scan) (all []*metapb.Found, _ error) {
	at := *p
	at.Below = bytes.Split([]byte(name), []byte("/"))
	scan.Depth, scan.Filter = new(uint32(0)), &metapb.Filter{Types: []uint32{attr.TypeFile}}
	err := at.Scan(ctx, scan, func(rep *metapb.SubtreeReply) error {
		all = append(all, slices.DeleteFunc(rep.GetFound(), (*metapb.Found).GetClosed)...)
		return nil
	})
	return all, err
}
