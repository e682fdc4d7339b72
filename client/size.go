package client

import (
	"time"

	"rfs/raftmeta/attr"
)

// sizes is a file's size, mtime and place: what the metadata service has said, and what this client has changed since. The inode's mu guards it.
//
//	grow, edit     a write changes the file
//	beginReport    the changes so far go to the service; later ones wait for the next report
//	endReport      the service has them
//	adopt          an answer of the service has attributes
type sizes struct {
	now   int64      // the size as this client knows it
	mtime int64      // ns; of the last write by this client
	place attr.Place // as of change

	change   uint64 // Attr.Change of the newest attributes from the service
	reported int64  // the size in these
	shrunk   uint64 // Attr.Change of the last truncation that the client has heard of, or a later one
	emptied  uint64 // attr.Shared.Version since this client last emptied the file by itself; 0: it has not

	edits         uint64 // changes of size and mtime
	reportedEdits uint64
	leasedEdits   uint64 // edits when the file was last cached read-write. Until they are reported, only this client knows the file's end

	// unreportedEnd is the end of the writes that are not reported, and reportingEnd
	// that of the writes in the report under way. (now may be larger, and wrong: others truncate.)
	unreportedEnd, reportingEnd int64
	// written counts the bytes that were written since the file is open here, reportedBytes those of them that
	// are reported. otherBytes is the most that the file has without the unreported ones.
	written, reportedBytes, otherBytes int64
	// settledBytes is written at the last close that waited for the file's name (settleLarge).
	settledBytes int64
}

// edit notes a change that left the file as long as the metadata service knows it.
func (s *sizes) edit() {
	s.mtime = time.Now().UnixNano()
	s.edits++
}

// grow notes that the file reaches to end. An edit goes with it.
func (s *sizes) grow(end int64) { s.now, s.unreportedEnd = max(s.now, end), max(s.unreportedEnd, end) }

// edited reports whether the service lacks a change.
func (s *sizes) edited() bool { return s.edits != s.reportedEdits }

// ownEnd returns the end of the writes that the service may not know, or 0.
func (s *sizes) ownEnd() int64 { return max(s.unreportedEnd, s.reportingEnd) }

// A report is the changes that are on their way to the service.
type report struct {
	edits   uint64
	written int64
}

// beginReport puts the unreported changes into spec. Without an endReport the next report has them again.
func (s *sizes) beginReport(spec *attr.CommitSpec) report {
	spec.Written = new(s.written - s.reportedBytes)
	if s.edited() {
		s.reportingEnd, s.unreportedEnd = s.ownEnd(), 0
		spec.Size, spec.Mtime, spec.Forward = s.reportingEnd, s.mtime, true
	}
	return report{s.edits, s.written}
}

func (s *sizes) endReport(r report) {
	s.reportedEdits, s.reportedBytes, s.reportingEnd = r.edits, r.written, 0
}

// empty notes that the session has emptied the file, which makes all unreported changes void.
func (s *sizes) empty(version uint64) {
	*s = sizes{change: s.change, shrunk: s.shrunk, emptied: version, edits: s.edits, reportedEdits: s.edits}
}

// isNewer reports whether a is older than the attributes that the client has.
func (s *sizes) isNewer(a *attr.Attr) bool {
	return a.Change < s.change || a.Shared.Version < s.emptied
}

// packed notes that the service has heard of all changes, together with the file's place in a pack.
func (s *sizes) packed(at attr.Place) {
	s.reportedEdits, s.reportedBytes, s.unreportedEnd = s.edits, s.written, 0
	s.place, s.otherBytes, s.reported = at, s.now, s.now
	s.change++ // as PackFiles has it
}

// adopt takes over the size in a, which others may have changed. It returns false, and does nothing, if it has newer attributes.
//
// While this client alone may write the file, the size only grows: a was perhaps on its way when the session took note of a larger
// size, of which the service hears later. Only a truncation makes it smaller.
func (s *sizes) adopt(a *attr.Attr, alone bool) bool {
	if s.isNewer(a) {
		return false
	}
	if s.shrunk = max(s.shrunk, a.Shrunk); len(a.Trims) > 0 {
		s.shrunk = a.Change
	}
	if !alone {
		s.now = 0
	}
	s.now = max(s.now, a.Size, s.ownEnd())
	s.change, s.reported, s.place, s.otherBytes = a.Change, a.Size, a.Place, a.Size-a.Holes
	return true
}

// into puts this client's size and times into a.
func (s *sizes) into(a *attr.Attr) {
	a.Size, a.Holes = s.now, max(s.now-s.otherBytes-(s.written-s.reportedBytes), 0)
	if s.edited() {
		a.Mtime = a.MtimeAfter(s.mtime)
		a.Ctime = max(a.Ctime, a.Mtime)
	}
}
