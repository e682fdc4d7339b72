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
	"rfs/raftmeta/codec"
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
	clock clock
}

// clock measures the age of files and ghosts. The leader copies its own time into last once a minute. A forward jump
// means an outage, during which nobody could use a file, or a wrong clock. In both cases the purge and the expiry of
// the trash pause for the length of the jump, or until the clock jumps back. owed is the rest of that pause.
type clock struct{ last, owed int64 }

const (
	// clockSlack is the largest difference between two clocks, or jump of one clock, that is tolerated.
	clockSlack = int64(10 * time.Minute)
	// leastWarning is the least time from a new rule to its first removal.
	leastWarning = int64(2 * time.Minute)
)

func (ag *aging) load(r reader) (err error) {
	ag.rules = map[rfs.InodeID]*metapb.AgeRule{}
	if ag.clock, err = r.clock(); err != nil {
		return err
	}
	return r.loadAll(loader{kAgeRule, func(k, v []byte) error {
		ag.rules[inoAt(k)] = new(metapb.AgeRule)
		return decodeMessage(v, ag.rules[inoAt(k)])
	}})
}

func (r reader) clock() (clock, error) {
	v, err := r.get(keyOf(r.half, kClock))
	if v == nil || err != nil {
		return clock{}, err
	}
	d := codec.NewDecoder(v)
	c := clock{d.I64(), d.I64()}
	return c, d.End("clock")
}

func (ag *aging) putClock(t *Tx, c clock) {
	ag.clock = c
	t.set(keyOf(t.half, kClock), encodeNumbers(c.last, c.owed))
}

// startClock is called before a trash or rule is added. If none existed before, the clock has not been ticking, so
// startClock resets it.
func (ag *aging) startClock(t *Tx) {
	for _, bin := range ag.trash.bins {
		if !hasEnded(bin) {
			return
		}
	}
	if len(ag.rules) == 0 {
		ag.putClock(t, clock{last: t.served})
	}
}

// tick reads the leader's clock, and ends the rules whose directories are gone.
func (ag *aging) tick(t *Tx, elapsed int64) {
	owed := ag.clock.owed - elapsed
	if jump := t.served - ag.clock.last - elapsed; max(jump, -jump) > clockSlack {
		owed = max(owed, 0) + jump
	}
	ag.putClock(t, clock{t.served, max(owed, 0)})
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
	if rule.From = old.GetFrom(); !proto.Equal(rule, old) { // a changed rule restarts the warning period
		rule.From = warnedUntil(t, rule)
	}
	ag.putClock(t, clock{last: t.served})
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
}

func (ag *aging) dropRule(t *Tx, account rfs.InodeID) {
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
	for _, rule := range ag.rules {
		least = min(cmp.Or(least, rule.GetOlder()), rule.GetOlder())
	}
	return least
}

// expire removes those files of a list that are still due. It does not check the exemptions again: the scan has
// matched the paths, and a chown since then would have made the file young.
func (ag *aging) expire(t *Tx, op *metapb.Expire) *metapb.Response {
	rule := ag.rules[rfs.InodeID(op.GetAccount())]
	if rule == nil || rule.GetFrom() != op.GetFrom() || ag.clock.owed > 0 {
		return metapb.Refused(wire.StatusStale)
	}
	if op.GetReached() != nil {
		ag.putScan(t, rfs.InodeID(op.GetAccount()), op.GetReached())
	}
	compiled := pycaches{}
	return eachRoute(op.GetFiles(), func(r *metapb.Route) *metapb.Response {
		dir, p := ag.follow(t, rule, r)
		n := t.readNode(p.ent.inode)
		switch {
		case n == nil || n.IsDir() || uint64(n.Inode) != r.GetInode() || dueTime(rule, n) > ag.clock.last:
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

// follow returns the entry at the end of a route, and its directory. It returns none in the space of a live job.
func (ag *aging) follow(t *Tx, rule *metapb.AgeRule, r *metapb.Route) (dir *Inode, p entryPos) {
	p.ent.inode = rfs.InodeID(rule.GetAccount())
	for _, name := range namesOf(r) {
		if dir, _ = t.readDir(p.ent.inode); dir == nil || isLive(ag.jobs.spaces[dir.Inode]) {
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
	from   int // the offset in scanner.path at which the path below the rule's directory begins
	exempt *exclude.Exemptions
}

func newScope(rule *metapb.AgeRule, from int) scope {
	return scope{rule, from, exclude.Exempt(rule.GetExempt())}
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
