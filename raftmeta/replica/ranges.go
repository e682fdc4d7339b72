package replica

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// Range leases. Where several sessions use a file that some of them write, a session may still have ranges of it for itself, and keep what it
// writes there in memory. A session asks the leader (UseRange) before it reads or writes bytes of which it has no lease. The leader then
// takes the leases of others back that are in the way: those sessions write their bytes first.
//
// Only the leader knows the leases. A new leader therefore has all sessions of a file give back what they have, when the file is first used.
//
// For some time nobody gets a lease of a file, and all write through, when its size is changed other than by writes, or
// when leases were taken back so often that they are worth nothing.

const (
	// resizeTime is how long nobody gets a lease after a change of the size: more changes may follow.
	resizeTime = 50 * time.Millisecond
	// contendedTime is how long nobody gets one after more than maxTaken leases were taken back in that time.
	contendedTime = time.Second
	maxTaken      = 8
)

// rangeLeases are those of all files that sessions share.
type rangeLeases struct {
	mu    sync.Mutex // may be held when lead.mu is taken
	files map[rfs.InodeID]*fileRanges
}

// fileRanges are the leases of a file.
type fileRanges struct {
	cleared bool                   // no session has a lease of an earlier leader
	held    []heldRange            // in order, disjoint
	waiting []*heldRange           // ranges for which leases are taken back: others do not get them ahead
	pages   map[rfs.SessionID]bool // sessions whose kernels keep pages of the file, which only writes to targets make old
	resizes int                    // changes of the size under way
	resized uint64                 // counts them
	through time.Time              // until then nobody gets a lease
	taken   int                    // how many were taken back since
	since   time.Time
}

// heldRange is one range that a session has a lease of.
type heldRange struct {
	from, to int64
	session  rfs.SessionID
	number   uint64 // of the lease; the events that take it back have higher ones
}

// of returns the leases of a file. mu is held.
func (g *rangeLeases) of(ino rfs.InodeID) *fileRanges {
	f := g.files[ino]
	if f == nil {
		if g.files == nil {
			g.files = map[rfs.InodeID]*fileRanges{}
		}
		f = &fileRanges{}
		g.files[ino] = f
	}
	return f
}

// usersChanged forgets the leases of sessions that do not use a file any more. If one of them ended, it may have died, and the next use of
// the file waits until its size is known.
func (l *lead) usersChanged(ino rfs.InodeID) {
	g := &l.ranges
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.files[ino]
	if f == nil {
		return
	}
	users := l.r.st.Users(ino)
	if len(users) == 0 && f.resizes == 0 {
		delete(g.files, ino)
		return
	}
	gone := func(id rfs.SessionID) bool { return !slices.Contains(users, id) }
	f.held = slices.DeleteFunc(f.held, func(h heldRange) bool {
		if !gone(h.session) {
			return false
		}
		f.cleared = f.cleared && l.r.st.HasSession(h.session)
		return true
	})
	maps.DeleteFunc(f.pages, func(id rfs.SessionID, _ bool) bool { return gone(id) })
}

// useRange answers a UseRange.
func (r *Replica) useRange(ctx context.Context, l *lead, id rfs.SessionID, op *metapb.UseRange) *metapb.Response {
	ino, g := rfs.InodeID(op.GetInode()), &l.ranges
	if from, to := op.GetRange().GetFrom(), op.GetRange().GetTo(); from < 0 || from > to {
		return metapb.Refuse(wire.StatusInvalid, "a range from %d to %d", from, to)
	}
	ctx, cancel := context.WithTimeout(ctx, pendingAfter)
	defer cancel()
	g.mu.Lock()
	g.of(ino).begin(id, op)
	g.mu.Unlock()
	if _, recovering := r.st.Writers(id, ino); recovering && op.GetThrough() { // an append begins at the end of a dead writer's bytes
		if _, settled := r.awaitCaches(ctx, l, ino); !settled {
			return &metapb.Response{Pending: true}
		}
	}
	waits := false
	for {
		g.mu.Lock()
		resized := g.of(ino).resized
		g.mu.Unlock()
		rep := r.withNames(ctx, l, id, func() *metapb.Response {
			return r.read(id, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: op.GetInode()}}})
		})
		if rep.GetStatus() != 0 || rep.GetPending() {
			return rep
		}
		others, first := l.inTheWay(ino, id, op, rep, resized)
		if len(others) == 0 && !first {
			return rep
		}
		if !waits {
			waits = true
			defer g.wait(ino, &heldRange{from: op.GetRange().GetFrom(), to: op.GetRange().GetTo(), session: id})()
		}
		if !r.takeBack(ctx, l, ino, others, first) {
			if l.ended() {
				return r.notLeader()
			}
			return &metapb.Response{Pending: true}
		}
	}
}

// wait notes that a session waits for a range, until the caller calls end.
func (g *rangeLeases) wait(ino rfs.InodeID, x *heldRange) (end func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.of(ino)
	f.waiting = append(f.waiting, x)
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		f.waiting = slices.DeleteFunc(f.waiting, func(w *heldRange) bool { return w == x })
	}
}

// begin notes what a session says about its use of the file. The leases' mu is held.
func (f *fileRanges) begin(id rfs.SessionID, op *metapb.UseRange) {
	f.drop(id, op.GetReturned())
	if op.GetPages() {
		f.keepPages(id)
	}
	if op.GetThrough() {
		f.writeThrough(resizeTime)
	}
}

// keepPages notes that the kernel of a session keeps pages of the file.
func (g *rangeLeases) keepPages(ino rfs.InodeID, id rfs.SessionID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.of(ino).keepPages(id)
}

func (f *fileRanges) keepPages(id rfs.SessionID) {
	if f.pages == nil {
		f.pages = map[rfs.SessionID]bool{}
	}
	f.pages[id] = true
}

// writeThrough has all sessions write through for some time. Leases that are being granted are void.
func (f *fileRanges) writeThrough(long time.Duration) {
	f.resized++
	if until := time.Now().Add(long); until.After(f.through) {
		f.through = until
	}
}

// inTheWay returns the other sessions that have leases in the way of a use, with the highest numbers of these. If there are none, it grants what
// the use asks for, and puts that into rep, which has the file's attributes. First is true if the sessions may have leases of an earlier leader.
func (l *lead) inTheWay(ino rfs.InodeID, id rfs.SessionID, op *metapb.UseRange, rep *metapb.Response, resized uint64) (others map[rfs.SessionID]uint64, first bool) {
	g := &l.ranges
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.of(ino)
	if !f.cleared {
		return l.oldUsers(ino), true
	}
	from, to := op.GetRange().GetFrom(), op.GetRange().GetTo()
	if op.GetPages() || time.Now().Before(f.through) {
		from, to = 0, math.MaxInt64
	} else if size := rep.GetAttr().GetSize(); to > size && !op.GetWrite() { // others may have made the file longer
		from, to = min(from, size), math.MaxInt64
	}
	others = f.others(id, from, to)
	if len(others) > 0 {
		f.noteTaken()
		return others, false
	}
	if op.GetWrite() {
		rep.Ranges = l.grant(f, id, op, rep.GetAttr(), resized)
	}
	return nil, false
}

// oldUsers returns the sessions that use a file and may have leases of an earlier leader.
func (l *lead) oldUsers(ino rfs.InodeID) map[rfs.SessionID]uint64 {
	old := map[rfs.SessionID]uint64{}
	users := l.r.st.Users(ino)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range users {
		if x := l.sessions[id]; x != nil && x.old && (x.ranges || x.at.IsZero()) {
			old[id] = 0
		}
	}
	return old
}

// others returns the sessions but id that have leases of bytes from from to to, with the highest numbers of these.
func (f *fileRanges) others(id rfs.SessionID, from, to int64) map[rfs.SessionID]uint64 {
	var out map[rfs.SessionID]uint64
	for i := f.find(from); i < len(f.held) && f.held[i].from < to; i++ {
		if h := &f.held[i]; h.session != id {
			if out == nil {
				out = map[rfs.SessionID]uint64{}
			}
			out[h.session] = max(out[h.session], h.number)
		}
	}
	return out
}

// find returns the index of the first lease that ends after at.
func (f *fileRanges) find(at int64) int {
	i, _ := slices.BinarySearchFunc(f.held, at, func(h heldRange, at int64) int {
		if h.to <= at {
			return -1
		}
		return 1
	})
	return i
}

// noteTaken counts the leases that are taken back. If there are many, nobody gets one for some time.
func (f *fileRanges) noteTaken() {
	if now := time.Now(); now.Sub(f.since) > contendedTime {
		f.since, f.taken = now, 0
	}
	if f.taken++; f.taken > maxTaken {
		f.writeThrough(contendedTime)
	}
}

// grant gives a session the leases that it asks for, unless everybody has to write through. The leases' mu is held.
func (l *lead) grant(f *fileRanges, id rfs.SessionID, op *metapb.UseRange, a *metapb.Attr, resized uint64) *metapb.RangeLease {
	if f.resizes > 0 || f.resized != resized || len(a.GetTrims()) > 0 || len(f.pages) > 0 || !l.knowRanges(l.r.st.Users(rfs.InodeID(op.GetInode()))...) {
		f.writeThrough(resizeTime)
	}
	switch left := time.Until(f.through); {
	case left > 0 && len(f.held) > 0: // the session may have some itself
		return &metapb.RangeLease{}
	case left > 0:
		return &metapb.RangeLease{Through: int64(left)}
	}
	l.mu.Lock()
	l.number++
	lease := &metapb.RangeLease{Number: l.number}
	l.mu.Unlock()
	for i, x := range append([]*metapb.Range{op.GetRange()}, op.GetMore()...) {
		if x = f.free(id, x, i > 0); x != nil {
			f.add(heldRange{x.GetFrom(), x.GetTo(), id, lease.Number})
			lease.Held = append(lease.Held, x)
		}
	}
	return lease
}

// knowRanges reports whether the sessions ask before they use a shared file. Those of programs with a metadata client of their own may not.
func (l *lead) knowRanges(ids ...rfs.SessionID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !slices.ContainsFunc(ids, func(id rfs.SessionID) bool { return l.sessions[id] == nil || !l.sessions[id].ranges })
}

// free returns the part of a range up to the first lease of another session, or nil. The part ahead of what the session
// writes also ends where another one waits.
func (f *fileRanges) free(id rfs.SessionID, x *metapb.Range, ahead bool) *metapb.Range {
	to := x.GetTo()
	for i := f.find(x.GetFrom()); i < len(f.held) && f.held[i].from < to; i++ {
		if f.held[i].session != id {
			to = f.held[i].from
		}
	}
	for _, w := range f.waiting {
		if ahead && w.session != id && w.to > x.GetFrom() {
			to = min(to, w.from)
		}
	}
	if to <= x.GetFrom() {
		return nil
	}
	return &metapb.Range{From: x.GetFrom(), To: to}
}

// add puts a lease in its place, and joins it with those of the same session that it touches.
func (f *fileRanges) add(h heldRange) {
	i := f.find(h.from)
	if i > 0 && f.held[i-1].to == h.from && f.held[i-1].session == h.session {
		i--
	}
	j := i
	for j < len(f.held) && f.held[j].from <= h.to && f.held[j].session == h.session {
		h.from, h.to = min(h.from, f.held[j].from), max(h.to, f.held[j].to)
		j++
	}
	f.held = slices.Replace(f.held, i, j, h)
}

// drop removes the leases of a session with numbers up to the one given.
func (f *fileRanges) drop(id rfs.SessionID, number uint64) {
	if number > 0 {
		f.held = slices.DeleteFunc(f.held, func(h heldRange) bool { return h.session == id && h.number <= number })
	}
}

// takeBack has sessions give back their leases of a file. It returns false if that takes long. If a session died, or may have died under an
// earlier leader, takeBack also waits until the file's size is known.
func (r *Replica) takeBack(ctx context.Context, l *lead, ino rfs.InodeID, from map[rfs.SessionID]uint64, first bool) bool {
	asked := map[rfs.SessionID]*question{}
	for id, number := range from {
		asked[id] = l.ask(id, ino, true, number)
	}
	died := first
	for id, q := range asked {
		if !l.await(ctx, q) {
			return false
		}
		died = died || !r.st.HasSession(id)
	}
	if died {
		if _, settled := r.awaitCaches(ctx, l, ino); !settled {
			return false
		}
	}
	g := &l.ranges
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.of(ino)
	for id, q := range asked {
		f.drop(id, q.number)
	}
	f.cleared = f.cleared || first
	return true
}

// resized returns the file whose size a command changes, or 0.
func resized(cmd *metapb.Command) rfs.InodeID {
	if op := cmd.GetSetattr(); op != nil && op.Size != nil {
		return rfs.InodeID(op.GetInode())
	}
	return rfs.InodeID(cmd.GetReserveAppend().GetInode())
}

// resize executes a command that changes the size of a file while no other session has a lease. If some may have, it refuses the command, and
// the session sends a UseRange first. For a session that never sends one, it takes the leases back itself.
func (r *Replica) resize(ctx context.Context, l *lead, ino rfs.InodeID, cmd *metapb.Command, execute func() *metapb.Response) *metapb.Response {
	id := rfs.SessionID(cmd.GetSession())
	for {
		rep := l.tryResize(ino, cmd, execute)
		if rep.GetStatus() != uint32(wire.StatusWouldBlock) || l.knowRanges(id) {
			return rep
		}
		use := &metapb.UseRange{Inode: uint64(ino), Range: &metapb.Range{To: math.MaxInt64}, Through: true}
		if rep = r.useRange(ctx, l, id, use); rep.GetStatus() != 0 || rep.GetPending() {
			return rep
		}
	}
}

// tryResize executes the command if no other session can have a lease. One that was executed before only gets its answer again.
func (l *lead) tryResize(ino rfs.InodeID, cmd *metapb.Command, execute func() *metapb.Response) *metapb.Response {
	id, g := rfs.SessionID(cmd.GetSession()), &l.ranges
	g.mu.Lock()
	f := g.of(ino)
	others := f.others(id, 0, math.MaxInt64)
	if !f.cleared {
		others = l.oldUsers(ino)
		delete(others, id)
	}
	if len(others) > 0 && !l.r.st.Answered(state.RequestID{Nonce: cmd.GetNonce(), Seq: cmd.GetSeq()}) {
		g.mu.Unlock()
		return metapb.Refuse(wire.StatusWouldBlock, "%d sessions may have leases of ranges of the file", len(others))
	}
	f.resizes++
	f.writeThrough(resizeTime)
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		f.resizes--
		f.writeThrough(resizeTime)
		g.mu.Unlock()
		l.usersChanged(ino)
	}()
	return execute()
}
