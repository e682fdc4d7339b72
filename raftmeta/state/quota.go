package state

import (
	"cmp"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// accounts owns the quotas: their limits, their usage, and the sessions' reservations (reserve.go).
//
// A directory with a quota is the root of an account, whose number is the directory's inode. Each inode names the
// account that counts it, and inherits that from its directory. Trees with accounts of their own do not count for the
// account around them. Users and groups have accounts, too (owners.go).
//
// The counters change in the batch of the inodes that they count (Tx.putNode), and so are exact after a crash and
// equal on all replicas.
//
// A directory that already has files when its account changes is counted in steps, which the leader asks for:
//
//	SetQuota -> uncounted directory -> CountStep, CountStep, ... -> counted
//
// Invariant: the entries of a directory have its account or one of their own, unless the directory is listed as
// uncounted.
type accounts struct {
	*store
	cluster  *cluster
	sessions *sessions
	grants   *grants

	byID      map[rfs.InodeID]*account
	cut       map[rfs.InodeID]int64 // files whose writers may not have heard of truncations, with the size before
	uncounted map[rfs.InodeID]uncounted
	toCount   []rfs.InodeID // uncounted directories, plus stale entries
	owners    owners
	loans     loans

	reservedBy map[rfs.SessionID]map[rfs.InodeID]struct{} // the accounts in which each session has a reservation

	// The accounts and reservations that the batch has changed, which flush stores.
	changed         map[rfs.InodeID]struct{}
	changedReserved map[reservation]struct{}
	emptied         []rfs.InodeID // the accounts that the command may have ended
}

func (ac *accounts) load(r reader) error {
	ac.byID, ac.cut, ac.owners = map[rfs.InodeID]*account{}, map[rfs.InodeID]int64{}, owners{}
	ac.loans.reset()
	ac.reservedBy = map[rfs.SessionID]map[rfs.InodeID]struct{}{}
	ac.uncounted, ac.toCount, ac.emptied = map[rfs.InodeID]uncounted{}, nil, nil
	ac.changed, ac.changedReserved = map[rfs.InodeID]struct{}{}, map[reservation]struct{}{}
	return r.loadAll(loader{kAccount, ac.loadAccount}, loader{kUncounted, ac.loadUncounted}, loader{kOwners, ac.loadOwners},
		loader{kReserved, ac.loadReserved}, loader{kCut, ac.loadCut}, loader{kLoan, ac.loans.load})
}

// account holds the limit and usage of a directory tree, a user or a group.
type account struct {
	limit, used attr.Quota
	reserved    ledger // stored under separate keys
}

func (a *account) setLimit(limit attr.Quota) {
	a.limit = limit
	a.reserved.setFileLimit(limit.Files)
}

func (a *account) encode() []byte {
	return encodeNumbers(a.limit.Bytes, a.limit.Files, a.used.Bytes, a.used.Files)
}

func (ac *accounts) loadAccount(k, v []byte) error {
	d := codec.NewDecoder(v)
	a := &account{limit: attr.Quota{Bytes: d.I64(), Files: d.I64()}, used: attr.Quota{Bytes: d.I64(), Files: d.I64()}}
	a.reserved.setFileLimit(a.limit.Files)
	ac.byID[inoAt(k)] = a
	return d.End("account")
}

// uncounted is a directory whose entries past a cookie may be in another account than the directory itself.
type uncounted struct {
	account rfs.InodeID // the directory's account when it was listed as uncounted
	cookie  uint64
}

func (ac *accounts) loadUncounted(k, v []byte) error {
	d := codec.NewDecoder(v)
	ac.noteUncounted(inoAt(k), uncounted{rfs.InodeID(d.U64()), d.U64()})
	return d.End("uncounted directory")
}

func (ac *accounts) noteUncounted(dir rfs.InodeID, u uncounted) {
	if _, had := ac.uncounted[dir]; !had {
		ac.toCount = append(ac.toCount, dir)
	}
	ac.uncounted[dir] = u
}

// count updates the accounts after a change of n. It subtracts what n was last counted as, and adds what it is now.
func (ac *accounts) count(t *Tx, n *Inode) { ac.recount(t, n, counted{n.Accounts(), n.Counts()}) }

func (ac *accounts) recount(t *Tx, n *Inode, is counted) {
	was := n.counted
	if n.counted = is; is == was {
		return
	}
	for i, id := range is.by {
		if i > 0 && n.Inode > ac.owners.counted { // its user and group do not count it yet
			return
		}
		// A session may have written up to the old size of a truncated file without a reservation.
		if grown := is.amount.Bytes - max(was.amount.Bytes, ac.cut[n.Inode]); grown > 0 && id == was.by[i] {
			ac.spend(t, id, attr.Quota{Bytes: grown})
		}
		ac.addUsed(was.by[i], attr.Quota{}.Sub(was.amount))
		ac.addUsed(id, is.amount)
	}
}

// Counts returns what the inode adds to its accounts.
func (n *Inode) Counts() attr.Quota {
	if n.replaced || n.ext.trashed || n.isStub() {
		return attr.Quota{}
	}
	return n.Attr.Counts()
}

// countAgain is called when a program opens a file. If a rename had replaced the file, it counts toward the quotas
// again.
func (ac *accounts) countAgain(t *Tx, n *Inode) {
	if !n.replaced {
		return
	}
	if n.replaced = false; ac.byID[n.Account] == nil { // the quota has ended meanwhile
		n.Account = 0
	}
	ac.count(t, n)
	t.putQuietly(n)
}

// counted is what an inode adds to its accounts.
type counted struct {
	by     attr.Accounts
	amount attr.Quota
}

func (ac *accounts) addUsed(id rfs.InodeID, q attr.Quota) {
	a := ac.byID[id]
	if a == nil && attr.IsOwner(id) {
		a = new(account)
		ac.byID[id] = a
	}
	if a != nil {
		a.used = a.used.Add(q)
		if ac.changed[id] = struct{}{}; a.used.Files <= 0 {
			ac.emptied = append(ac.emptied, id)
		}
	}
}

func (ac *accounts) dropEnded(t *Tx) {
	for _, id := range ac.emptied {
		ac.dropIfEnded(t, id)
	}
	ac.emptied = ac.emptied[:0]
}

// dropIfEnded deletes a directory's account once it counts no inodes, not even the directory. It deletes that of a user or
// group once it has neither inodes nor a limit.
func (ac *accounts) dropIfEnded(t *Tx, id rfs.InodeID) {
	a := ac.byID[id]
	if a == nil || a.used.Files > 0 || attr.IsOwner(id) && a.limit != (attr.Quota{}) || ac.loans.of[id] != nil {
		return
	}
	for session := range a.reserved.of {
		ac.unreserve(id, session)
	}
	delete(ac.byID, id)
	t.del(keyOf(t.half, kAccount).ino(id))
}

// flush stores the accounts and reservations that the batch has changed.
func (ac *accounts) flush(t *Tx) {
	for id := range ac.changed {
		if ac.dropIfEnded(t, id); ac.byID[id] != nil {
			t.set(keyOf(t.half, kAccount).ino(id), ac.byID[id].encode())
		}
	}
	clear(ac.changed)
	ac.emptied = ac.emptied[:0]
	ac.putReserved(t)
}

// allows refuses an addition that would exceed the limits of an account, unless the session has already made the
// change locally.
func (ac *accounts) allows(t *Tx, id rfs.InodeID, more attr.Quota) *metapb.Response {
	a := ac.byID[id]
	if a == nil || t.told {
		return nil
	}
	if more.Bytes > 0 && a.limit.Bytes > 0 {
		more.Bytes += ac.cutOff(t, id) + ac.beyondSlack(id)
	}
	switch sum := a.used.Add(more); {
	case more.Files > 0 && a.limit.Files > 0 && sum.Files > a.limit.Files:
		return ac.refuse(t, id, attr.Quota{Files: sum.Files - a.limit.Files}, "the quota of %s is %d files: remove some, or ask for more (rfs quota)", attr.NameAccount(id), a.limit.Files)
	case more.Bytes > 0 && a.limit.Bytes > 0 && sum.Bytes > a.limit.Bytes:
		if ac.inForce(id).spares > 0 && sum.Bytes-ac.beyondSlack(id) <= a.limit.Bytes {
			return recallSpare(id)
		}
		return ac.refuse(t, id, attr.Quota{Bytes: sum.Bytes - a.limit.Bytes}, "the quota of %s is %d bytes: remove files, or ask for more (rfs quota)", attr.NameAccount(id), a.limit.Bytes)
	case more.Files > 0 && ac.allReserved(a):
		return &metapb.Response{Delegated: uint64(attr.ReservedFiles(id))}
	}
	return nil
}

// refuse returns the answer of an account that lacks some room. It names the account for the leader (replica/quota.go).
func (ac *accounts) refuse(t *Tx, id rfs.InodeID, lacks attr.Quota, format string, args ...any) *metapb.Response {
	if ac.mayBorrow(t, id, lacks) {
		return &metapb.Response{Delegated: uint64(attr.RoomElsewhere(id)), Reserved: attr.QuotaToPB(lacks)}
	}
	no := metapb.Refuse(wire.StatusQuota, format, args...)
	if ac.cluster.has(placement.Version7) {
		no.Quotas = []*metapb.Quota{{Account: uint64(id), Used: attr.QuotaToPB(ac.taken(id))}}
	}
	return no
}

// allowsNew refuses a new inode in dir that would exceed a limit.
func (ac *accounts) allowsNew(t *Tx, dir *Inode, op attr.Creation) *metapb.Response {
	for _, id := range attr.AccountsOfNew(&dir.Attr, op) {
		if no := ac.allows(t, id, attr.Quota{Files: 1}); no != nil {
			return no
		}
	}
	return nil
}

// mayMove checks whether an inode can move between directories, which may have different accounts. A file with other
// names would be in two accounts, and a directory brings files with it that would have to be counted first.
func (ac *accounts) mayMove(t *Tx, n, from, to *Inode) *metapb.Response {
	switch {
	case n.keepsAccount(to) || t.told:
		return nil
	case home(n.Account) != home(to.Account) && t.inSnapshot(n):
		return keptAccount(n)
	case n.IsDir() && n.Size > 0 && ac.rootOf(t, from) == ac.rootOf(t, to):
		// One of the directories is still to be counted.
		return nil
	case n.IsDir() && n.Size > 0:
		return metapb.Refuse(wire.StatusCrossDevice, "directory %v has files, and the new place another quota: copy it", n.Inode)
	case !n.IsDir() && n.Nlink > 1:
		return metapb.Refuse(wire.StatusCrossDevice, "file %v has other names, and the new place another quota: copy it", n.Inode)
	}
	return ac.allows(t, to.Account, n.Counts())
}

// keptAccount returns the refusal for moving an inode out of an account whose snapshots contain it.
func keptAccount(n *Inode) *metapb.Response {
	return metapb.Refuse(wire.StatusCrossDevice, "%v is in a snapshot, and the new place has another quota: copy it", n.Inode)
}

// limitOf and usedBy return zeros for a directory without an account.
func (ac *accounts) limitOf(id rfs.InodeID) attr.Quota { return cmp.Or(ac.byID[id], &account{}).limit }
func (ac *accounts) usedBy(id rfs.InodeID) attr.Quota  { return cmp.Or(ac.byID[id], &account{}).used }

// mayLink checks whether a file can get one more name, in a directory that may have another account.
func (ac *accounts) mayLink(t *Tx, n, dir *Inode) *metapb.Response {
	switch {
	case n.keepsAccount(dir):
		return nil
	case n.unnamed:
		return ac.allows(t, dir.Account, n.Counts())
	}
	return metapb.Refuse(wire.StatusCrossDevice, "file %v and directory %v have different quotas: copy the file", n.Inode, dir.Inode)
}

// keepsAccount reports whether an inode has the same account after it got a name in dir. A directory with a quota
// keeps its own.
func (n *Inode) keepsAccount(dir *Inode) bool {
	return n.Account == dir.Account || n.Account == n.Inode
}

// rootOf returns the account in which a directory is, or will be once it is counted.
func (ac *accounts) rootOf(t *Tx, dir *Inode) rfs.InodeID {
	for n := dir; n != nil && n.Inode != rfs.RootInode; n = t.readNode(n.Parent) {
		if n.Account == n.Inode {
			return n.Inode
		}
	}
	if ac.byID[rfs.RootInode] != nil {
		return rfs.RootInode
	}
	return 0
}

// adopt puts n, which got a name in dir, into the account of dir. The caller stores n.
func (ac *accounts) adopt(t *Tx, n, dir *Inode) {
	if !n.keepsAccount(dir) {
		ac.assign(t, n, dir.Account)
	}
}

// assign puts n into an account. A directory is listed as uncounted if it has entries, or if it is delegated, because
// its holder still uses the old account. The caller stores n.
func (ac *accounts) assign(t *Tx, n *Inode, account rfs.InodeID) {
	n.Account = account
	if n.IsDir() && (n.Size > 0 || ac.grants.inTheWay(t, 0, n.Inode) != 0) {
		ac.putUncounted(t, n.Inode, uncounted{account, 0})
		t.effects.Queued = true
	}
}

func (ac *accounts) putUncounted(t *Tx, dir rfs.InodeID, u uncounted) {
	ac.noteUncounted(dir, u)
	t.set(keyOf(t.half, kUncounted).ino(dir), encodeNumbers(uint64(u.account), u.cookie))
}

func (ac *accounts) dropUncounted(t *Tx, dir rfs.InodeID) {
	if _, ok := ac.uncounted[dir]; ok {
		delete(ac.uncounted, dir)
		t.del(keyOf(t.half, kUncounted).ino(dir))
	}
}

func badQuota(bytes, files int64) *metapb.Response {
	return metapb.Refuse(wire.StatusInvalid, "a quota of %d bytes and %d files: want 0 (no limit) or more", bytes, files)
}

func (ac *accounts) setQuota(t *Tx, op *metapb.SetQuota) *metapb.Response {
	if id := rfs.InodeID(op.GetInode()); attr.IsOwner(id) {
		return ac.setOwnerQuota(t, id, op)
	}
	d, st := t.readDir(rfs.InodeID(op.GetInode()))
	limit := attr.QuotaFromPB(op.GetLimit())
	switch {
	case st != wire.StatusOK:
		return metapb.Refused(st)
	case limit.Bytes < 0 || limit.Files < 0:
		return badQuota(limit.Bytes, limit.Files)
	case ac.isBranch(d.Inode):
		return metapb.Refuse(wire.StatusInvalid, "only the first metadata group has the root directory")
	case op.GetRemove() && d.Account != d.Inode:
		return metapb.Refuse(wire.StatusNotFound, "it has no quota")
	case op.GetRemove():
		around := rfs.InodeID(0)
		if d.isTop() {
			around = ac.openBranch(t, t.inherited(d.Inode))
		} else if d.Inode != rfs.RootInode {
			if p := t.readNode(d.Parent); p != nil {
				around = p.Account
			}
		}
		ac.byID[d.Inode].setLimit(attr.Quota{})
		ac.assign(t, d, around)
	default:
		ac.open(t, d, limit)
	}
	ac.changed[d.Inode] = struct{}{}
	t.putNode(d)
	return &metapb.Response{}
}

// open sets the limits of a directory's account, and creates the account if necessary. The caller stores d.
func (ac *accounts) open(t *Tx, d *Inode, limit attr.Quota) {
	ac.byID[d.Inode] = cmp.Or(ac.byID[d.Inode], new(account))
	ac.byID[d.Inode].setLimit(limit)
	if d.Account != d.Inode {
		ac.assign(t, d, d.Inode)
	}
}

// countStep bounds the entries that a command counts. They take some milliseconds.
const countStep = 512

// countDirs puts entries of uncounted directories into the accounts of the directories.
func (ac *accounts) countDirs(t *Tx, op *metapb.CountStep) *metapb.Response {
	if len(op.GetInodes()) == 0 {
		ac.countOwners(t)
		return &metapb.Response{}
	}
	budget := countStep
	for _, ino := range op.GetInodes() {
		dir := rfs.InodeID(ino)
		u, ok := ac.uncounted[dir]
		if !ok || budget == 0 {
			continue
		}
		if held := ac.grants.inTheWay(t, 0, dir); held != 0 { // the holder still counts new files for the old account
			if budget < countStep {
				break
			}
			return &metapb.Response{Delegated: uint64(held)}
		}
		d := t.readNode(dir)
		end := true
		t.fail(t.entries(dir, u.cookie+1, func(cookie uint64, x dirent) (bool, error) {
			if end = budget > 0; !end {
				return false, nil
			}
			budget--
			if u.cookie = cookie; x.typ == 0 {
				return true, nil
			}
			if n := t.readNode(x.inode); n != nil && !n.keepsAccount(d) {
				if ac.cluster.has(placement.Version9) && !n.IsDir() && home(n.Account) != home(d.Account) && t.inSnapshot(n) {
					return true, nil // a snapshot has it under another name
				}
				if t.versions != nil && t.versions.catalog.hasSnapshots(d.Account) && home(n.Account) != home(d.Account) {
					// This hides the inode from the new account's existing snapshots.
					n.Change = t.index
				}
				ac.adopt(t, n, d)
				ac.count(t, n)
				t.putQuietly(n)
			}
			return true, nil
		}))
		if end {
			ac.dropUncounted(t, dir)
		} else {
			ac.putUncounted(t, dir, u)
		}
	}
	return &metapb.Response{}
}

// Uncounted returns the next CountStep, or nil if everything is counted. The step lists the most recently found
// uncounted directories first. This depth-first order keeps their number small.
func (ac *accounts) Uncounted(most int) *metapb.CountStep {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	var dirs []uint64
	kept := len(ac.toCount)
	for i := len(ac.toCount) - 1; i >= 0 && len(dirs) < most; i-- {
		if _, ok := ac.uncounted[ac.toCount[i]]; ok {
			dirs = append(dirs, uint64(ac.toCount[i]))
		} else if len(dirs) == 0 {
			kept = i
		}
	}
	ac.toCount = ac.toCount[:kept]
	if len(dirs) == 0 && !ac.owners.isCounting() {
		return nil
	}
	return &metapb.CountStep{Inodes: dirs}
}

// Accounts returns an account or, for 0, all accounts.
func (ac *accounts) Accounts(of rfs.InodeID) (out []attr.Account, err error) {
	ac.mu.RLock()
	counting := map[rfs.InodeID]bool{}
	for _, u := range ac.uncounted {
		counting[u.account] = true
	}
	for id, a := range ac.byID {
		if (of == 0 || of == id) && !ac.isBranch(id) {
			out = append(out, attr.Account{Dir: id, Limit: a.limit, Used: ac.usedEverywhere(id), Counting: counting[id] || attr.IsOwner(id) && ac.owners.isCounting()})
		}
	}
	v := ac.view()
	ac.mu.RUnlock()
	defer v.Close()
	there := out[:0]
	for _, a := range out {
		if attr.IsOwner(a.Dir) {
			there = append(there, a)
			continue
		}
		d, err := v.node(a.Dir)
		if err != nil {
			return nil, err
		}
		if d == nil || d.Account != a.Dir {
			// The directory or its quota was removed, and only open or uncounted files are left.
			continue
		}
		if d.isTop() {
			from := new(grouppb.Inherited)
			if _, err := v.message(topKey(v.half, d.Inode), from); err != nil {
				return nil, err
			}
			a.Around = rfs.InodeID(from.GetAccount())
		} else if d.Inode != rfs.RootInode {
			around, err := v.node(d.Parent)
			if err != nil {
				return nil, err
			}
			if around != nil {
				a.Around = around.Account
			}
		}
		there = append(there, a)
	}
	slices.SortFunc(there, func(a, b attr.Account) int { return cmp.Compare(a.Dir, b.Dir) })
	return there, nil
}

func (ac *accounts) listQuotas(op *metapb.ListQuotas) (*metapb.Response, error) {
	as, err := ac.Accounts(rfs.InodeID(op.GetAccount()))
	if err != nil {
		return nil, err
	}
	rep := &metapb.Response{}
	for i := range as {
		rep.Quotas = append(rep.Quotas, attr.AccountToPB(&as[i]))
	}
	return rep, nil
}
