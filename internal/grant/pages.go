package grant

import (
	"maps"
	"slices"

	"rfs"
)

// Page leases. A session's kernel may keep pages of a file that other sessions write, until one of them changes these
// bytes:
//
//	reader   asks before it reads (Use.Keep). That recalls the range leases there, and prevents new ones
//	writer   writes to the targets, and then names the bytes (Use.Change). It waits until their pages are dropped
//
// So either the reader finds the new bytes, or the writer finds the lease. A recall before the write would miss the
// readers that come while the write is under way.
//
// The leader keeps one span for each session, which contains all its pages. A change cuts the span in two, and the
// session keeps the longer part.

// maxCuts is how often a page lease is cut after its last request. The next change recalls all of it, so a writer that
// goes through the file does not wait at each step.
const maxCuts = 4

// pageLeases has the page leases of a file.
type pageLeases struct {
	held     map[rfs.SessionID]pageLease
	recalled []Recall                 // their spans count as leased until they are answered
	changes  map[rfs.SessionID]change // the last one of each session
}

// A change waits only for the recalls up to its own. If each retry recalled the pages that were read since, a slow
// reader could hold the writer up for ever.
type change struct{ id, lastRecall uint64 }

type pageLease struct {
	Span
	cuts int
}

func (p *pageLeases) add(id rfs.SessionID, x Span) {
	if had, ok := p.held[id]; ok {
		x = x.Join(had.Span)
	} else if p.held == nil {
		p.held = map[rfs.SessionID]pageLease{}
	}
	p.held[id] = pageLease{Span: x}
}

// cut takes a changed span out of a session's lease, and returns the part that the session loses.
func (p *pageLeases) cut(id rfs.SessionID, changed Span) (lost Span) {
	g := p.held[id]
	lost = g.Span
	switch before, after := changed.From-g.From, g.To-changed.To; {
	case g.cuts == maxCuts || max(before, after) <= 0:
		delete(p.held, id)
		return lost
	case before >= after:
		g.To, lost.From = changed.From, changed.From
	default:
		g.From, lost.To = changed.To, changed.To
	}
	g.cuts++
	p.held[id] = g
	return lost
}

// free returns the part of a span before the first page of another session. That part may be empty.
func (p *pageLeases) free(id rfs.SessionID, x Span) Span {
	for holder, g := range p.held {
		if holder != id && g.Meets(x) {
			x.To = g.From
		}
	}
	for _, r := range p.recalled {
		if r.Holder != id && r.Span.Meets(x) {
			x.To = r.Span.From
		}
	}
	return x
}

// pagesOf returns a file's page leases, without the recalls that are answered.
func (l *Leader) pagesOf(f *file) *pageLeases {
	p := &f.leasedPages
	p.recalled = slices.DeleteFunc(p.recalled, func(r Recall) bool { return !l.Awaits(r.Holder, r.Number) })
	return p
}

// leasePages grants a page lease, unless a user of the file would not report its changes.
func (l *Leader) leasePages(f *file, u *Use) {
	if u.Keep = l.state.Uses(u.Holder, u.Object) && !l.state.UsedByAny(l.silent, u.Object); u.Keep {
		f.leasedPages.add(u.Holder, u.Span)
	}
}

// recallPages recalls the pages that a session's change has made stale.
func (l *Leader) recallPages(f *file, id rfs.SessionID, ino rfs.InodeID, changed Span) {
	p := l.pagesOf(f)
	for _, holder := range slices.Sorted(maps.Keys(p.held)) {
		if holder != id && p.held[holder].Meets(changed) {
			g := Grant{Holder: holder, Object: ino, Scope: Scope{Kind: Pages, Span: p.cut(holder, changed)}, Number: l.number}
			p.recalled = append(p.recalled, l.Recall(g, None, 0))
		}
	}
}

// awaitedBy recalls the pages of a change once, and returns the unanswered recalls of these pages.
func (l *Leader) awaitedBy(f *file, u *Use) (awaited []Recall) {
	p := l.pagesOf(f)
	if p.changes == nil {
		p.changes = map[rfs.SessionID]change{}
	}
	if p.changes[u.Holder].id != u.Change {
		l.recallPages(f, u.Holder, u.Object, u.Span)
		p.changes[u.Holder] = change{u.Change, l.number}
	}
	for _, r := range p.recalled {
		if r.Holder != u.Holder && r.Span.Meets(u.Span) && r.Number <= p.changes[u.Holder].lastRecall {
			awaited = append(awaited, r)
		}
	}
	return awaited
}

// KeepsPages notes that a session has page leases, which may come from an earlier leader. The session says so in its
// answer to the recall with the given number. Call it before Answer.
func (l *Leader) KeepsPages(id rfs.SessionID, number uint64) {
	if !l.Awaits(id, number) {
		return
	}
	ino := l.sessions[id].asked[number]
	if f := l.files[ino]; f != nil && !f.cleared && l.state.Uses(id, ino) {
		f.leasedPages.add(id, Whole)
	}
}

// NoPages reports whether it is certain that no other session has a page lease of a file. The session then need not
// name the bytes that it has written so far.
func (l *Leader) NoPages(id rfs.SessionID, ino rfs.InodeID) bool {
	f := l.files[ino]
	// Of two holders one is another session, which saves a scan of 1 000 readers.
	return f != nil && f.cleared && len(f.leasedPages.held) < 2 && l.pagesOf(f).free(id, Whole) == Whole
}
