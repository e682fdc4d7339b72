package state

import (
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// sessions owns the clients' sessions: the live sessions with their reserved inode numbers, the leftovers of ended
// sessions (release.go), and the list of recently ended sessions.
type sessions struct {
	*store
	cluster *cluster
	queue   *queue

	live       map[rfs.SessionID]*session
	leftovers  map[rfs.SessionID]*session // ended, with files still to be released
	ended      map[uint32]rfs.SessionID   // the last maxEnded ended sessions, by sequence number
	fenceBelow uint32                     // all sessions that died have a lower sequence number
}

// maxEnded is how many of the last ended sessions a daemon is told of when it starts.
const maxEnded = 4096

func (ss *sessions) load(r reader) error {
	ss.live, ss.leftovers, ss.ended = map[rfs.SessionID]*session{}, map[rfs.SessionID]*session{}, map[uint32]rfs.SessionID{}
	ss.fenceBelow = ss.cluster.counters.nextEnded // the store does not say which sessions ended themselves
	return r.loadAll(loader{kSession, ss.loadSession}, loader{kLeft, ss.loadLeftover}, loader{kNumbers, ss.loadNumbers}, loader{kEnded, ss.loadEnded})
}

func (ss *sessions) loadSession(k, v []byte) (err error) {
	ss.live[sessionAt(k)], err = decodeSession(v)
	return err
}

func (ss *sessions) loadLeftover(k, v []byte) error {
	d := codec.NewDecoder(v)
	ss.leftovers[sessionAt(k)] = &session{died: d.U8()&1 != 0, opens: map[rfs.InodeID]struct{}{}}
	return d.End("leftover")
}

func (ss *sessions) loadNumbers(k, v []byte) error {
	l := ss.live[sessionAt(k)]
	if l == nil || len(v) != 8 {
		return codec.ErrValue
	}
	l.numbers = append(l.numbers, attr.InodeRange{Next: binary.BigEndian.Uint64(v), End: binary.BigEndian.Uint64(k[4:])})
	return nil
}

func (ss *sessions) loadEnded(k, v []byte) error {
	ss.ended[binary.BigEndian.Uint32(k)] = rfs.SessionID(binary.BigEndian.Uint32(v))
	return nil
}

func sessionLost(id rfs.SessionID) *metapb.Response {
	return metapb.Refuse(wire.StatusSessionLost, "session %d ended", id)
}

// begin begins a session under the next number.
func (ss *sessions) begin(t *Tx, nonce uint64, name string) rfs.SessionID {
	id := rfs.SessionID(ss.cluster.counters.NextSession)
	ss.cluster.counters.NextSession++
	ss.put(t, id, nonce, name)
	return id
}

// join lets a session of the first group use this one.
func (ss *sessions) join(t *Tx, id rfs.SessionID, nonce uint64, name string) {
	if ss.live[id] == nil && ss.leftovers[id] == nil {
		ss.cluster.counters.NextSession = max(ss.cluster.counters.NextSession, uint32(id)+1)
		ss.put(t, id, nonce, name)
	}
}

func (ss *sessions) put(t *Tx, id rfs.SessionID, nonce uint64, name string) {
	l := &session{nonce: nonce, name: name, opens: map[rfs.InodeID]struct{}{}}
	ss.live[id] = l
	t.set(keyOf(t.half, kSession).u32(uint32(id)), l.encode())
}

// end ends a session whose files are released, or left to a leftover.
func (ss *sessions) end(t *Tx, id rfs.SessionID, l *session) {
	ss.dropNumbers(t, id, l)
	delete(ss.live, id)
	t.del(keyOf(t.half, kSession).u32(uint32(id)))
	n := ss.cluster.counters.nextEnded
	ss.cluster.counters.nextEnded++
	if l.died {
		ss.fenceBelow = ss.cluster.counters.nextEnded
	}
	ss.ended[n] = id
	t.set(keyOf(t.half, kEnded).u32(n), binary.BigEndian.AppendUint32(nil, uint32(id)))
	if n > maxEnded {
		delete(ss.ended, n-maxEnded)
		t.del(keyOf(t.half, kEnded).u32(n - maxEnded))
	}
	t.effects.Ended = append(t.effects.Ended, id)
}

// HasSession reports whether a session has not ended.
func (ss *sessions) HasSession(id rfs.SessionID) bool {
	ss.mu.RLock()
	defer ss.mu.RUnlock()
	return ss.live[id] != nil
}

// SessionName returns the name of a session, or "" if it has ended.
func (ss *sessions) SessionName(id rfs.SessionID) string {
	ss.mu.RLock()
	defer ss.mu.RUnlock()
	if l := ss.live[id]; l != nil {
		return l.name
	}
	return ""
}

// SessionNames returns the names of all sessions.
func (ss *sessions) SessionNames() map[rfs.SessionID]string {
	ss.mu.RLock()
	defer ss.mu.RUnlock()
	names := make(map[rfs.SessionID]string, len(ss.live))
	for id, l := range ss.live {
		names[id] = l.name
	}
	return names
}

// leave makes a leftover of a session that is about to end.
func (ss *sessions) leave(t *Tx, id rfs.SessionID, l *session) {
	ss.leftovers[id] = &session{died: l.died, opens: l.opens, locks: l.locks}
	t.set(keyOf(t.half, kLeft).u32(uint32(id)), append(codec.NewEncoder(1), codec.Bit(l.died)))
	t.effects.Queued = true
}

func (ss *sessions) orLeftover(id rfs.SessionID) *session {
	if l := ss.live[id]; l != nil {
		return l
	}
	return ss.leftovers[id]
}

// dropLeftover forgets a leftover that has no files any more.
func (ss *sessions) dropLeftover(t *Tx, id rfs.SessionID, l *session) {
	if ss.leftovers[id] != nil && len(l.opens)+len(l.locks) == 0 {
		delete(ss.leftovers, id)
		t.del(keyOf(t.half, kLeft).u32(uint32(id)))
	}
}

// Leftovers returns some of the files that are still to be released.
func (ss *sessions) Leftovers(most int) (files []rfs.InodeID) {
	ss.mu.RLock()
	defer ss.mu.RUnlock()
	for _, l := range ss.leftovers {
		for _, some := range []map[rfs.InodeID]struct{}{l.opens, l.locks} {
			for ino := range some {
				if len(files) == most {
					return files
				}
				files = append(files, ino)
			}
		}
	}
	return files
}

// reserveNumbers reserves n inode numbers for the files that a session makes by itself, and returns the first.
func (ss *sessions) reserveNumbers(t *Tx, id rfs.SessionID, n uint64) uint64 {
	first := ss.cluster.newInodes(n)
	x := attr.InodeRange{Next: first, End: first + n}
	ss.live[id].numbers = append(ss.live[id].numbers, x)
	t.putNumbers(id, x)
	return first
}

// A nextNumber is the first free number of a reserved range.
type nextNumber uint64

func (n *nextNumber) encode() []byte { return binary.BigEndian.AppendUint64(nil, uint64(*n)) }

func (t *Tx) putNumbers(id rfs.SessionID, x attr.InodeRange) {
	k := keyOf(t.half, kNumbers).u32(uint32(id)).u64(x.End)
	if d := t.changes.drafts.of(k); d != nil {
		*d.value.(*nextNumber), d.dirty = nextNumber(x.Next), true
		return
	}
	next := new(nextNumber(x.Next))
	if t.set(k, next.encode()); t.told {
		t.changes.beginDraft(&t.changes.drafts.numbers, k, next)
	}
}

// useNumber notes that the session created an inode under a reserved number, and reports whether the number is valid.
// A session must use its numbers in ascending order, each only once.
func (ss *sessions) useNumber(t *Tx, id rfs.SessionID, made *metapb.Made) bool {
	if made == nil {
		return true
	}
	l, ino := ss.live[id], made.GetInode()
	if l == nil {
		return false
	}
	i := slices.IndexFunc(l.numbers, func(x attr.InodeRange) bool { return x.Next <= ino && ino < x.End })
	if i < 0 {
		return false
	}
	for _, x := range l.numbers[:i] {
		t.del(keyOf(t.half, kNumbers).u32(uint32(id)).u64(x.End))
	}
	l.numbers = l.numbers[i:]
	l.numbers[0].Next = ino + 1
	t.putNumbers(id, l.numbers[0])
	return true
}

// lastNumber returns the reserved number that the session used last, or ^0.
func (ss *sessions) lastNumber(id rfs.SessionID) uint64 {
	if l := ss.live[id]; l != nil && len(l.numbers) > 0 {
		return l.numbers[0].Next - 1
	}
	return ^uint64(0)
}

// dropNumbers drops the reserved numbers of a session that ends. If the session died, it may have written files under
// them that it never reported.
func (ss *sessions) dropNumbers(t *Tx, id rfs.SessionID, l *session) {
	for _, x := range l.numbers {
		t.del(keyOf(t.half, kNumbers).u32(uint32(id)).u64(x.End))
		if l.died && x.Next < x.End {
			ss.queue.addUnknown(t, x)
		}
	}
}
