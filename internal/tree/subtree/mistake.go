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

// A restore gives back what a mistake took. The trash has more than that, and some of it does harm: SQLite commits by
// removing its journal, and undoes the commit if the journal is there again. For `rfs trash restore run`:
//
//	09:00:00  rm run/old.h5                     stays: Earlier
//	11:59:58  sqlite3 removes run/db-journal    stays: Own, since this process had written it
//	12:00:00  rm -r takes run/db, and then run  come back
//
// A program can also be wrong about its own files. Those that it has removed in one go with their directory come back
// with that directory. A directory that is still there does not tell when the mistake was, so nothing in it is Earlier.

// AnyRm is the process that a mount reports for rm(1) and its like. These have no files of their own, and one mistake
// can start many of them.
const AnyRm = math.MaxUint32

// AnyGit is that for git(1), whose processes clean up after each other. A MERGE_HEAD that came back would make the next
// commit a merge.
const AnyGit = AnyRm - 1

// A Reason says why a restore leaves a name in the trash.
type Reason string

const (
	// Own was removed by a process that had written it, or by a program before rm took its tree. So is all
	// that was in such a directory.
	Own Reason = "own"
	// Earlier was already gone when the removal of its directory began.
	Earlier Reason = "earlier"
	// Journal is a journal of SQLite that does not belong to the database which has its name, or comes back.
	Journal Reason = "journal"
)

const (
	// removalGap is the longest pause in the removal of a tree, which may take several commands, or wait for a new leader.
	removalGap = int64(time.Minute)
	// sweepGap is that for a program's own files, which it may also remove as a part of its work.
	sweepGap = int64(2 * time.Second)
)

// A Skipped is the newest ghost of a path, which a restore leaves in the trash.
type Skipped struct {
	Hit
	Why Reason
}

// Mistaken divides the newest ghosts of each path into those that a restore of the scope gives back, and the others.
// The sorted ghosts have passed a filter. Its names count as named, and its time replaces the guess of what is Earlier.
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

// reasons finds the ghosts that are Own and, with guess, Earlier. It returns them by their numbers.
func reasons(sorted []Hit, named string, guess bool) map[uint64]Reason {
	why := map[uint64]Reason{}
	for _, h := range sorted {
		// No mount knows the writers on other nodes, but all in .git is git's.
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
	for _, h := range sorted { // a file would bring its directories along
		for _, above := range h.GetNumbers() {
			if why[above] == Own {
				why[h.number()] = Own
			}
		}
	}
	return why
}

// removedTrees returns each outermost removed directory by its path, and after it the older ghosts at and below it.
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

// markBeforeRm marks as Own what other programs had removed from a tree in which rm then still found files. A program
// may have several processes: one writes a marker, and the next removes it. The newest ghost comes first.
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

// lastRemoval follows the removal of a tree back in time, and returns the ghosts from before its beginning. It takes
// the Own ones out of why that went in one go with the tree. A removal has at least one file, so that `rm run/*` is
// a part of a later `rmdir run`.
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

// isStaleJournal reports whether a ghost is named like a journal of SQLite, and its database is there or was removed
// at another time. This also covers ghosts whose removers are not known, as those of older mounts.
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
	// A commit removes the journal just after writing it. That of a crashed program has lain idle.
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
