package state

import (
	"cmp"
	"path"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/tree/exclude"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// aging owns the rules by which old files are purged. The leader scans for such files (keeper/aging.go), and Expire
// checks each file again before removing it. A rule covers everything below its directory, including nested accounts,
// so a nested rule cannot weaken it.
//
// Clients report reads up to a minute late, except for files that have reached half of the lowest age in any rule
// (PurgeAge). The service learns of those reads when it recalls the directory. A new rule removes nothing until all
// clients know of it and their earlier reads have arrived.
type aging struct {
	*store
	grants *grants
	trash  *trash
	names  *names
	jobs   *jobs

	rules map[rfs.InodeID]*metapb.AgeRule // by account
}

const (
	// clockSlack is the largest difference between two clocks, or jump of one clock, that is tolerated.
	clockSlack = int64(10 * time.Minute)
	// leastWarning is the least time from a new rule to its first removal.
	leastWarning = int64(2 * time.Minute)
)

func (ag *aging) load(r reader) error {
	ag.rules = map[rfs.InodeID]*metapb.AgeRule{}
	return r.loadAll(loader{kAgeRule, func(k, v []byte) error {
		ag.rules[inoAt(k)] = new(metapb.AgeRule)
		return decodeMessage(v, ag.rules[inoAt(k)])
	}})
}

// tick reads the leader's clock, and ends the rules whose directories are gone.
func (ag *aging) tick(t *Tx, elapsed int64) {
	owed := ag.trash.clock.owed - elapsed
	if jump := t.served - ag.trash.clock.last - elapsed; max(jump, -jump) > clockSlack {
		owed = max(owed, 0) + jump
	}
	ag.trash.putClock(t, clock{t.served, max(owed, 0)})
	for account := range ag.rules {
		if t.readNode(account) == nil {
			ag.dropRule(t, account)
		}
	}
}

// wrongClock refuses a command if the clocks of its sender and of the leader differ by more than clockSlack.
func (*aging) wrongClock(t *Tx) *metapb.Response {
	if by := max(t.now-t.served, t.served-t.now); by > clockSlack {
		return metapb.Refuse(wire.StatusInvalid, "the clocks of this host and of the metadata leader differ by %v: set the wrong one (chrony, NTP)", time.Duration(by).Round(time.Second))
	}
	return nil
}

// setRule sets or removes a rule. Setting one also ends a pause of the clock, since it shows that the admin's clock
// agrees with the leader's.
func (ag *aging) setRule(t *Tx, rule *metapb.AgeRule) *metapb.Response {
	account := rfs.InodeID(rule.GetAccount())
	dir, st := t.readDir(account)
	old := ag.rules[account]
	switch {
	case st != wire.StatusOK:
		return metapb.Refused(st)
	case rule.GetOlder() == 0 && old == nil:
		return metapb.Refuse(wire.StatusNotFound, "it has no rule of its own")
	case rule.GetOlder() == 0:
		ag.dropRule(t, account)
		return &metapb.Response{}
	}
	if no := cmp.Or(noAccount(dir), badTime(rule.GetOlder()), badTime(rule.GetWarn()), badPatterns(rule.GetExempt()), ag.wrongClock(t)); no != nil {
		return no
	}
	if !rule.GetNoTrash() && ag.trash.around(t, account, 0) == nil {
		return metapb.Refuse(wire.StatusInvalid, "purged files go to the trash, and there is none: set one (rfs trash set DIR --keep 7d), or say --no-trash")
	}
	rule = proto.CloneOf(rule)
	if rule.From, rule.Set = old.GetFrom(), old.GetSet(); !proto.Equal(rule, old) { // a changed rule restarts the warning period
		rule.From = warnedUntil(t, rule)
	}
	if ag.trash.cluster.groups.several() {
		rule.Set = t.served
	}
	ag.trash.putClock(t, clock{last: t.served})
	ag.putRule(t, rule)
	return &metapb.Response{Subtree: &metapb.SubtreeReply{Rules: []*metapb.AgeRule{rule}}}
}

// warnedUntil returns when a rule that begins now may remove its first file.
func warnedUntil(t *Tx, rule *metapb.AgeRule) int64 {
	return t.served + max(rule.GetWarn(), leastWarning)
}

func (ag *aging) putRule(t *Tx, rule *metapb.AgeRule) {
	account := rfs.InodeID(rule.GetAccount())
	if ag.rules[account].GetFrom() != rule.GetFrom() {
		ag.putScan(t, account, nil)
	}
	ag.rules[account] = rule
	t.setMessage(keyOf(t.half, kAgeRule).u64(rule.GetAccount()), rule)
	t.effects.Queued = true
	t.noteWay(account)
}

func (ag *aging) dropRule(t *Tx, account rfs.InodeID) {
	t.noteWay(account)
	delete(ag.rules, account)
	t.del(keyOf(t.half, kAgeRule).ino(account))
	ag.putScan(t, account, nil)
}

// putScan records how far the scan for a rule has come. A cursor without a path means that no scan is under way.
func (*aging) putScan(t *Tx, account rfs.InodeID, reached *metapb.ScanCursor) {
	if k := keyOf(t.half, kAgeScan).ino(account); len(reached.GetPath()) > 0 {
		t.setMessage(k, reached)
	} else {
		t.del(k)
	}
}

// AgeCursor returns how far the scan for the rule of an account has come, or nil if none is under way.
func (ag *aging) AgeCursor(account rfs.InodeID) (*metapb.ScanCursor, error) {
	view := ag.View()
	defer view.Close()
	v, err := view.get(keyOf(view.half, kAgeScan).ino(account))
	if v == nil || err != nil {
		return nil, err
	}
	c := new(metapb.ScanCursor)
	return c, decodeMessage(v, c)
}

// needsTrash reports whether some rule depends on the trash of an account, because no other trash covers it.
func (ag *aging) needsTrash(t *Tx, account rfs.InodeID) bool {
	for dir, rule := range ag.rules {
		if !rule.GetNoTrash() && ag.trash.around(t, dir, 0) != nil && ag.trash.around(t, dir, account) == nil {
			return true
		}
	}
	return false
}

// PurgeAge returns the least age at which a rule removes files; 0: there is no rule.
func (ag *aging) PurgeAge() (least int64) {
	ag.mu.RLock()
	defer ag.mu.RUnlock()
	least = ag.trash.lineage.leastAge()
	for _, rule := range ag.rules {
		least = min(cmp.Or(least, rule.GetOlder()), rule.GetOlder())
	}
	return least
}

// expire removes those files of a list that are still due. It does not check the exemptions again: the scan has
// matched the paths, and a chown since then would have made the file young.
func (ag *aging) expire(t *Tx, op *metapb.Expire) *metapb.Response {
	account := rfs.InodeID(op.GetAccount())
	rule, inherited := ag.rules[account], account == rfs.RootInode && ag.trash.cluster.groups.self != nil
	if rule == nil && !inherited || rule.GetFrom() != op.GetFrom() || ag.trash.clock.owed > 0 {
		return metapb.Refused(wire.StatusStale)
	}
	if op.GetReached() != nil {
		ag.putScan(t, account, op.GetReached())
	}
	compiled := pycaches{}
	return eachRoute(op.GetFiles(), func(r *metapb.Route, _ bool) *metapb.Response {
		dir, p := ag.endOf(t, account, r)
		n := t.readNode(p.ent.inode)
		if inherited && n != nil {
			rule = ag.inheritedRule(t, dir, r, n)
		}
		switch {
		case rule == nil || n == nil || n.IsDir() || uint64(n.Inode) != r.GetInode() || dueTime(rule, n) > ag.trash.clock.last:
			return metapb.Refused(wire.StatusStale)
		case len(ag.grants.opens[n.Inode]) > 0 || ag.grants.recovers(n.Inode):
			return metapb.Refused(wire.StatusWouldBlock)
		case !rule.GetNoTrash() && ag.trash.around(t, dir.Inode, 0) == nil: // the directory has been moved
			return metapb.Refused(wire.StatusInvalid)
		}
		if no := cmp.Or(ag.mayExpire(t, compiled, rule, dir, r.GetPath(), n), ag.grants.recallFirst(t, dir, n)); no != nil {
			return no
		}
		if !rule.GetNoTrash() {
			ag.trash.keepName(t, dir, p.ent.name, n, removal{purged: true})
		}
		ag.names.remove(t, dir, p, n)
		return nil
	})
}

// mayExpire refuses to remove a file that may be in use although its own timestamps are old. way is the path from the
// rule's directory to n.
func (ag *aging) mayExpire(t *Tx, ps pycaches, rule *metapb.AgeRule, dir *Inode, way []byte, n *Inode) *metapb.Response {
	switch {
	case !ag.trash.cluster.has(placement.Version7):
		return nil
	case n.IsRegular():
		return ag.mayExpireSource(t, ps, rule, dir, path.Base(string(way)), n)
	}
	return ag.mayExpireLink(t, dir, way, n)
}

// endOf returns the entry at the end of a route, and its directory. It returns none in the space of a live job.
func (ag *aging) endOf(t *Tx, from rfs.InodeID, r *metapb.Route) (dir *Inode, p entryPos) {
	p.ent.inode = from
	for _, name := range namesOf(r) {
		if dir, _ = t.readDir(p.ent.inode); dir == nil || isLive(ag.jobs.spaces[dir.Inode]) || dir.isTop() && t.inherited(dir.Inode).GetLive() {
			return nil, entryPos{}
		}
		p = t.findEntry(dir.Inode, name)
	}
	return dir, p
}

// isLive reports whether x is the space of a job that is still running. x may be nil.
func isLive(x *metapb.Job) bool { return x != nil && !x.GetKept() }

// dueTime returns when a rule removes a file, unless somebody uses it before.
func dueTime(rule *metapb.AgeRule, n *Inode) int64 {
	const latest = 1<<63 - 1 - 2*longestTime // programs can set the access time
	return max(min(n.lastUse(), latest)+rule.GetOlder(), rule.GetFrom())
}

// A scope is a rule of the purge, prepared for use in a scan.
type scope struct {
	*metapb.AgeRule
	from   int    // the offset in scanner.path at which the path below the rule's directory begins
	way    []byte // of an inherited rule: the path from its directory to the top, which comes before that
	exempt *exclude.Exemptions
}

func newScope(rule *metapb.AgeRule, from int) scope {
	return scope{rule, from, nil, exclude.Exempt(rule.GetExempt())}
}

// below returns the path from the rule's directory to the end of a scanner's path.
func (s scope) below(path []byte) []byte {
	if s.way == nil {
		return path[s.from:]
	}
	return joinPath(s.way, path[s.from:])
}

func (s scope) sparesOwner(n *Inode) bool {
	return slices.Contains(s.GetExemptUids(), n.UID) || slices.Contains(s.GetExemptGids(), n.GID)
}

// maxPatterns bounds the bytes of the patterns in a request.
const maxPatterns = 4096

// badPatterns refuses patterns that are malformed or too long. It runs when log entries are applied, so all releases
// must give the same answer. It accepts what exclude.Portable produces.
func badPatterns(patterns [][]byte) *metapb.Response {
	size := 0
	for _, p := range patterns {
		if size += len(p) + 1; size > maxPatterns {
			return metapb.Refuse(wire.StatusInvalid, "the patterns have more than %d bytes together", maxPatterns)
		}
		if _, err := path.Match(string(p), ""); err != nil {
			return metapb.Refuse(wire.StatusInvalid, `%q is no pattern: write \[ for a bracket, and \\ for a backslash`, p)
		}
	}
	return nil
}
