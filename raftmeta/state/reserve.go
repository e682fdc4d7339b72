package state

import (
	"maps"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A session reports its writes, and the files that it creates in delegated directories, only after the fact. So if an
// account has a limit, the session first reserves bytes and files, and its reports then use up the reservation.
//
// Since version 3 a limit on files is exact (filelimit.go). Other limits may be exceeded by attr.Slack for each
// session that holds a reservation:
//
//	used + sum of reserved <= limit + sessions * Slack
//
// So a session that needs little does not wait for sessions with large reservations. The reservation of a dead session
// counts until the sizes of its files are known. Since version 6, commands that add bytes without a reservation, such
// as Publish and Rename, obey this rule too.

// reservation names what a session has reserved in an account.
type reservation struct {
	account rfs.InodeID
	session rfs.SessionID
}

func (r reservation) key(half byte) key {
	return keyOf(half, kReserved).ino(r.account).u32(uint32(r.session))
}

func (ac *accounts) loadReserved(k, v []byte) error {
	d := codec.NewDecoder(v)
	q := attr.Quota{Bytes: d.I64(), Files: d.I64()}
	a := ac.byID[inoAt(k)]
	if a == nil {
		return codec.ErrValue
	}
	a.reserve(sessionAt(k[8:]), q)
	return d.End("reservation")
}

// reserve sets what a session has reserved.
func (a *account) reserve(id rfs.SessionID, q attr.Quota) {
	if a.reserved == nil {
		a.reserved = map[rfs.SessionID]attr.Quota{}
	}
	a.reserved[id] = q
}

// spend uses up what the session of the command has reserved in an account.
func (ac *accounts) spend(t *Tx, id rfs.InodeID, q attr.Quota) {
	a := ac.byID[id]
	if a == nil {
		return
	}
	if had, ok := a.reserved[t.session]; ok {
		left := had.Sub(q)
		a.reserved[t.session] = attr.Quota{Bytes: max(left.Bytes, 0), Files: max(left.Files, 0)}
		ac.changedReserved[reservation{id, t.session}] = struct{}{}
	}
}

// putReserved stores the reservations that the batch changed.
func (ac *accounts) putReserved(t *Tx) {
	for r := range ac.changedReserved {
		var reserved map[rfs.SessionID]attr.Quota
		if a := ac.byID[r.account]; a != nil {
			reserved = a.reserved
		}
		if q, ok := reserved[r.session]; ok {
			t.set(r.key(t.half), encodeNumbers(q.Bytes, q.Files))
		} else {
			t.del(r.key(t.half))
		}
	}
	clear(ac.changedReserved)
}

func (ac *accounts) unreserve(id rfs.InodeID, session rfs.SessionID) {
	a := ac.byID[id]
	if delete(a.reserved, session); len(a.reserved) == 0 {
		a.reserved = nil
	}
	ac.changedReserved[reservation{id, session}] = struct{}{}
}

// reserve grants a session what it needs in an account, and more if plenty is free. The result replaces its old
// reservation. A request for bytes leaves the reserved files alone, and the other way round.
func (ac *accounts) reserve(t *Tx, id rfs.SessionID, op *metapb.Reserve) *metapb.Response {
	dir, need := rfs.InodeID(op.GetAccount()), attr.QuotaFromPB(op.GetNeed())
	if id == 0 || need.Bytes < 0 || need.Files < 0 {
		return metapb.Refused(wire.StatusInvalid)
	}
	a := ac.byID[dir]
	if a == nil || a.limit == (attr.Quota{}) {
		return &metapb.Response{Reserved: attr.QuotaToPB(attr.Unlimited)}
	}
	ac.dropOldCuts(t)
	used := a.used.Add(attr.Quota{Bytes: ac.cutOff(t, dir)})
	available := a.limit.Sub(used).Add(attr.Slack)
	for other, q := range a.reserved {
		switch {
		case ac.isSettled(other):
			ac.unreserve(dir, other)
		case other != id:
			available = available.Add(attr.Slack).Sub(ac.held(q))
		}
	}
	q := a.reserved[id]
	if need.Bytes > 0 {
		q.Bytes = share(a.limit.Bytes, used.Bytes, available.Bytes, need.Bytes, attr.Slack.Bytes)
	}
	if need.Files > 0 && a.limit.Files > 0 && ac.cluster.has(placement.Version3) {
		q.Files = ac.shareOfFiles(a, id, need.Files)
	} else if need.Files > 0 {
		q.Files = share(a.limit.Files, used.Files, available.Files, need.Files, attr.Slack.Files)
	}
	switch {
	case q.Bytes < need.Bytes:
		return ac.refuse(dir, "the quota of %s is %d bytes, and %d are used: remove files, or ask for more (rfs quota)", attr.NameAccount(dir), a.limit.Bytes, a.used.Bytes)
	case q.Files < need.Files:
		return metapb.Refuse(wire.StatusQuota, "the quota of %s is %d files, and %d are there: remove some, or ask for more (rfs quota)", attr.NameAccount(dir), a.limit.Files, a.used.Files)
	}
	a.reserve(id, q)
	ac.changedReserved[reservation{dir, id}] = struct{}{}
	return &metapb.Response{Reserved: attr.QuotaToPB(q)}
}

// Reservers returns the sessions that hold a reservation in an account, and the account's usage.
func (ac *accounts) Reservers(id rfs.InodeID) (sessions []rfs.SessionID, used attr.Quota) {
	ac.mu.RLock()
	defer ac.mu.RUnlock()
	if a := ac.byID[id]; a != nil {
		return slices.Sorted(maps.Keys(a.reserved)), a.used
	}
	return nil, used
}

// isSettled reports whether a session has ended, and the sizes of its files are known.
func (ac *accounts) isSettled(id rfs.SessionID) bool {
	return ac.sessions.live[id] == nil && len(ac.grants.recover)+len(ac.sessions.leftovers) == 0
}

// held returns how much a reservation withholds from other sessions. One that was granted before the account had a
// limit of bytes is unlimited, and withholds no bytes.
func (ac *accounts) held(q attr.Quota) attr.Quota {
	if q.Bytes > attr.Unlimited.Bytes/2 && ac.cluster.has(placement.Version6) {
		q.Bytes = 0
	}
	return q
}

// beyondSlack returns by how many bytes an account's reservations exceed the slack of their sessions. The excess bytes
// have been written, or are about to be.
func (ac *accounts) beyondSlack(a *account) (sum int64) {
	if !ac.cluster.has(placement.Version6) {
		return 0
	}
	for id, q := range a.reserved {
		if !ac.isSettled(id) {
			sum += ac.held(q).Bytes - attr.Slack.Bytes
		}
	}
	return max(sum, 0)
}

// share returns how much a session may reserve: what it needs, and up to slack more. A result below need is a refusal.
// It gets no more than that, because a session that stops writing keeps its reservation.
func share(limit, used, available, need, slack int64) int64 {
	if limit == 0 {
		return attr.Unlimited.Bytes
	}
	return min(need+slack, available, limit-used)
}
