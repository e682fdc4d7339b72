package state

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Quotas. A directory with a quota is the root of an account, whose number is the directory's inode. Each inode names the
// account that counts it, and inherits that from its directory. Trees with accounts of their own do not count for the
// account around them. Users and groups have accounts, too (owners.go).
//
// The counters change in the batch of the inodes that they count (Tx.putNode), and so are exact after a crash and equal on
// all replicas.
//
// A directory that already has files when its account changes is counted in steps, which the leader asks for:
//
//	SetQuota -> uncounted directory -> CountStep, CountStep, ... -> counted
//
// A directory is counted, or uncounted in the state, or it has the same account as the directories below it.

// account is what has a quota: a tree whose inodes are counted, a user or a group.
type account struct {
	limit, used attr.Quota
	reserved    map[rfs.SessionID]attr.Quota // under keys of their own
}

func (a *account) encode() []byte {
	e := codec.NewEncoder(33)
	for _, v := range [...]int64{a.limit.Bytes, a.limit.Files, a.used.Bytes, a.used.Files} {
		e.I64(v)
	}
	return e
}

func (s *Machine) loadAccount(k, v []byte) error {
	d := codec.NewDecoder(v)
	a := &account{limit: attr.Quota{Bytes: d.I64(), Files: d.I64()}, used: attr.Quota{Bytes: d.I64(), Files: d.I64()}}
	s.accounts[rfs.InodeID(binary.BigEndian.Uint64(k))] = a
	return d.End("account")
}

// uncounted is a directory whose entries past a cookie may be in another account than the directory itself.
type uncounted struct {
	account rfs.InodeID // of the directory, when it was noted
	cookie  uint64
}

func (s *Machine) loadUncounted(k, v []byte) error {
	d := codec.NewDecoder(v)
	s.noteUncounted(rfs.InodeID(binary.BigEndian.Uint64(k)), uncounted{rfs.InodeID(d.U64()), d.U64()})
	return d.End("uncounted directory")
}

func (s *Machine) noteUncounted(dir rfs.InodeID, u uncounted) {
	if _, had := s.uncounted[dir]; !had {
		s.toCount = append(s.toCount, dir)
	}
	s.uncounted[dir] = u
}

// count moves what n adds from the accounts in which it is stored to those that it has.
func (t *Tx) count(n *Inode) { t.recount(n, counted{n.Accounts(), n.Counts()}) }

func (t *Tx) recount(n *Inode, is counted) {
	was := n.counted
	if n.counted = is; is == was {
		return
	}
	for i, id := range is.by {
		if i > 0 && !t.countsOwners(n.Inode) {
			return
		}
		// Up to the old size of a truncated file, a session may have written without room.
		if grown := is.amount.Bytes - max(was.amount.Bytes, t.cut[n.Inode]); grown > 0 && id == was.by[i] {
			t.spend(id, attr.Quota{Bytes: grown})
		}
		t.addUsed(was.by[i], attr.Quota{}.Sub(was.amount))
		t.addUsed(id, is.amount)
	}
}

// Counts returns what the inode adds to its accounts.
func (n *Inode) Counts() attr.Quota {
	if n.replaced {
		return attr.Quota{}
	}
	return n.Attr.Counts()
}

// countAgain is called when a program opens a file. One that a rename has replaced counts again from then on.
func (t *Tx) countAgain(n *Inode) {
	if !n.replaced {
		return
	}
	if n.replaced = false; t.accounts[n.Account] == nil { // the quota has ended meanwhile
		n.Account = 0
	}
	t.count(n)
	t.set(keyOf(t.half, kInode).ino(n.Inode), n.encode()) // no change that anyone sees
}

// counted is what an inode adds to its accounts.
type counted struct {
	by     attr.Accounts
	amount attr.Quota
}

func (t *Tx) addUsed(id rfs.InodeID, q attr.Quota) {
	a := t.accounts[id]
	if a == nil && attr.IsOwner(id) {
		a = new(account)
		t.accounts[id] = a
	}
	if a != nil {
		a.used = a.used.Add(q)
		t.used[id] = struct{}{}
	}
}

// putAccounts stores the accounts that the batch changed. The account of a directory ends when it has no inode: the directory is one.
// That of a user or group also needs no limit then.
func (s *Machine) putAccounts(t *Tx) {
	for _, id := range slices.Sorted(maps.Keys(t.used)) {
		a := s.accounts[id]
		if a.used.Files > 0 || attr.IsOwner(id) && a.limit != (attr.Quota{}) {
			t.set(keyOf(s.half, kAccount).ino(id), a.encode())
			continue
		}
		for session := range a.reserved {
			a.unreserve(t, id, session)
		}
		delete(s.accounts, id)
		t.del(keyOf(s.half, kAccount).ino(id))
	}
}

// allows refuses what would pass the limits of an account, unless the session has already done it.
func (t *Tx) allows(id rfs.InodeID, more attr.Quota) *metapb.Response {
	a := t.accounts[id]
	if a == nil || t.told {
		return nil
	}
	if more.Bytes > 0 && a.limit.Bytes > 0 {
		more.Bytes += t.cutOff(id)
	}
	switch sum := a.used.Add(more); {
	case more.Files > 0 && a.limit.Files > 0 && sum.Files > a.limit.Files:
		return metapb.Refuse(wire.StatusQuota, "the quota of %s is %d files: remove some, or ask for more (rfs quota)", attr.NameAccount(id), a.limit.Files)
	case more.Bytes > 0 && a.limit.Bytes > 0 && sum.Bytes > a.limit.Bytes:
		return metapb.Refuse(wire.StatusQuota, "the quota of %s is %d bytes: remove files, or ask for more (rfs quota)", attr.NameAccount(id), a.limit.Bytes)
	case more.Files > 0 && t.machine.allReserved(a):
		return &metapb.Response{Delegated: uint64(attr.ReservedFiles(id))}
	}
	return nil
}

// allowsNew refuses a new inode in dir that would pass a limit.
func (t *Tx) allowsNew(dir *Inode, op attr.Creation) *metapb.Response {
	for _, id := range attr.AccountsOfNew(&dir.Attr, op) {
		if no := t.allows(id, attr.Quota{Files: 1}); no != nil {
			return no
		}
	}
	return nil
}

// mayMove checks whether an inode can move between directories, which may have different accounts. A file with other names
// would be in two accounts, and a directory brings files with it that would have to be counted first.
func (t *Tx) mayMove(n, from, to *Inode) *metapb.Response {
	switch {
	case n.keepsAccount(to) || t.told:
		return nil
	case n.IsDir() && n.Size > 0 && t.rootOf(from) == t.rootOf(to): // one of the directories is still to be counted
		return nil
	case n.IsDir() && n.Size > 0:
		return metapb.Refuse(wire.StatusCrossDevice, "directory %v has files, and the new place another quota: copy it", n.Inode)
	case !n.IsDir() && n.Nlink > 1:
		return metapb.Refuse(wire.StatusCrossDevice, "file %v has other names, and the new place another quota: copy it", n.Inode)
	}
	return t.allows(to.Account, n.Counts())
}

// mayLink checks whether a file can get one more name, in a directory that may have another account.
func (t *Tx) mayLink(n, dir *Inode) *metapb.Response {
	switch {
	case n.keepsAccount(dir):
		return nil
	case n.unnamed:
		return t.allows(dir.Account, n.Counts())
	}
	return metapb.Refuse(wire.StatusCrossDevice, "file %v and directory %v have different quotas: copy the file", n.Inode, dir.Inode)
}

// keepsAccount reports whether an inode has the same account after it got a name in dir. A directory with a quota keeps its
// own.
func (n *Inode) keepsAccount(dir *Inode) bool {
	return n.Account == dir.Account || n.Account == n.Inode
}

// rootOf returns the account in which a directory is, or will be once it is counted.
func (t *Tx) rootOf(dir *Inode) rfs.InodeID {
	for n := dir; n != nil && n.Inode != rfs.RootInode; n = t.readNode(n.Parent) {
		if n.Account == n.Inode {
			return n.Inode
		}
	}
	if t.accounts[rfs.RootInode] != nil {
		return rfs.RootInode
	}
	return 0
}

// adopt puts n, which got a name in dir, into the account of dir. The caller stores n.
func (s *Machine) adopt(t *Tx, n, dir *Inode) {
	if !n.keepsAccount(dir) {
		s.assign(t, n, dir.Account)
	}
}

// assign puts n into an account. What a directory has follows in steps, and also the session to which it is delegated: that
// knows the old account. The caller stores n.
func (s *Machine) assign(t *Tx, n *Inode, account rfs.InodeID) {
	n.Account = account
	if _, o := s.holder(0, n.Inode); n.IsDir() && (n.Size > 0 || o != nil) {
		s.putUncounted(t, n.Inode, uncounted{account, 0})
		t.effects.Queued = true
	}
}

func (s *Machine) putUncounted(t *Tx, dir rfs.InodeID, u uncounted) {
	s.noteUncounted(dir, u)
	e := codec.NewEncoder(17)
	e.U64(uint64(u.account))
	e.U64(u.cookie)
	t.set(keyOf(t.half, kUncounted).ino(dir), e)
}

func (s *Machine) dropUncounted(t *Tx, dir rfs.InodeID) {
	if _, ok := s.uncounted[dir]; ok {
		delete(s.uncounted, dir)
		t.del(keyOf(t.half, kUncounted).ino(dir))
	}
}

func (s *Machine) setQuota(t *Tx, op *metapb.SetQuota) *metapb.Response {
	if id := rfs.InodeID(op.GetInode()); attr.IsOwner(id) {
		return s.setOwnerQuota(t, id, op)
	}
	d, st := t.readDir(rfs.InodeID(op.GetInode()))
	limit := attr.QuotaFromPB(op.GetLimit())
	switch {
	case st != wire.StatusOK:
		return metapb.Refused(st)
	case limit.Bytes < 0 || limit.Files < 0:
		return metapb.Refuse(wire.StatusInvalid, "a quota of %d bytes and %d files: want 0 (no limit) or more", limit.Bytes, limit.Files)
	case op.GetRemove() && d.Account != d.Inode:
		return metapb.Refuse(wire.StatusNotFound, "it has no quota")
	case op.GetRemove():
		around := rfs.InodeID(0)
		if d.Inode != rfs.RootInode {
			if p := t.readNode(d.Parent); p != nil {
				around = p.Account
			}
		}
		s.accounts[d.Inode].limit = attr.Quota{}
		s.assign(t, d, around)
	default:
		if s.accounts[d.Inode] == nil {
			s.accounts[d.Inode] = new(account)
		}
		s.accounts[d.Inode].limit = limit
		if d.Account != d.Inode {
			s.assign(t, d, d.Inode)
		}
	}
	t.used[d.Inode] = struct{}{}
	t.putNode(d)
	return &metapb.Response{}
}

// countStep bounds the entries that a command counts. They take some milliseconds.
const countStep = 512

// countDirs puts entries of uncounted directories into the accounts of the directories.
func (s *Machine) countDirs(t *Tx, op *metapb.CountStep) *metapb.Response {
	if len(op.GetInodes()) == 0 {
		s.countOwners(t)
		return &metapb.Response{}
	}
	room := countStep
	for _, ino := range op.GetInodes() {
		dir := rfs.InodeID(ino)
		u, ok := s.uncounted[dir]
		if !ok || room == 0 {
			continue
		}
		if _, o := s.holder(0, dir); o != nil { // it counts by the account that it knew
			if room < countStep {
				break
			}
			return &metapb.Response{Delegated: ino}
		}
		d := t.readNode(dir)
		end := true
		t.fail(t.scan(keyOf(t.half, kEntry).ino(dir), keyOf(t.half, kEntry).ino(dir).u64(u.cookie+1), func(k, v []byte) (bool, error) {
			if room == 0 {
				end = false
				return false, nil
			}
			room--
			u.cookie = binary.BigEndian.Uint64(k[8:])
			x, err := decodeDirent(v)
			if err != nil || x.typ == 0 {
				return true, err
			}
			if n := t.readNode(x.inode); n != nil && !n.keepsAccount(d) {
				s.adopt(t, n, d)
				t.count(n)
				t.set(keyOf(t.half, kInode).ino(n.Inode), n.encode()) // no change that anyone sees
			}
			return true, nil
		}))
		if end {
			s.dropUncounted(t, dir)
		} else {
			s.putUncounted(t, dir, u)
		}
	}
	return &metapb.Response{}
}

// Uncounted returns the next step of the counting, nil if all is counted. It has some of the directories whose entries are still to be
// counted: first those that were found last, so that their number stays small.
func (s *Machine) Uncounted(most int) *metapb.CountStep {
	s.mu.Lock()
	defer s.mu.Unlock()
	var dirs []uint64
	kept := len(s.toCount)
	for i := len(s.toCount) - 1; i >= 0 && len(dirs) < most; i-- {
		if _, ok := s.uncounted[s.toCount[i]]; ok {
			dirs = append(dirs, uint64(s.toCount[i]))
		} else if len(dirs) == 0 {
			kept = i
		}
	}
	s.toCount = s.toCount[:kept]
	if len(dirs) == 0 && !s.owners.isCounting() {
		return nil
	}
	return &metapb.CountStep{Inodes: dirs}
}

// Accounts returns an account or, for 0, all accounts.
func (s *Machine) Accounts(of rfs.InodeID) (out []attr.Account, err error) {
	s.mu.RLock()
	counting := map[rfs.InodeID]bool{}
	for _, u := range s.uncounted {
		counting[u.account] = true
	}
	for id, a := range s.accounts {
		if of == 0 || of == id {
			out = append(out, attr.Account{Dir: id, Limit: a.limit, Used: a.used, Counting: counting[id] || attr.IsOwner(id) && s.owners.isCounting()})
		}
	}
	v := ViewOf(s.db.NewSnapshot(), s.half)
	s.mu.RUnlock()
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
		if d == nil || d.Account != a.Dir { // removed, or its quota was: files that are open or not counted yet are left
			continue
		}
		if d.Inode != rfs.RootInode {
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

func (s *Machine) listQuotas(op *metapb.ListQuotas) (*metapb.Response, error) {
	as, err := s.Accounts(rfs.InodeID(op.GetAccount()))
	if err != nil {
		return nil, err
	}
	rep := &metapb.Response{}
	for i := range as {
		rep.Quotas = append(rep.Quotas, attr.AccountToPB(&as[i]))
	}
	return rep, nil
}

// FullQuotas returns the quotas of which at least a part is used, the fullest first. most bounds them.
func (s *Machine) FullQuotas(part float64, most int) (out []attr.Account) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for id, a := range s.accounts {
		x := attr.Account{Dir: id, Limit: a.limit, Used: a.used}
		if full := x.Full(); full > 0 && full >= part {
			out = append(out, x)
		}
	}
	slices.SortFunc(out, func(a, b attr.Account) int {
		return cmp.Or(cmp.Compare(b.Full(), a.Full()), cmp.Compare(a.Dir, b.Dir))
	})
	out = out[:min(len(out), most)]
	for i := range out {
		if j := s.jobs.spaces[out[i].Dir]; j != nil {
			out[i].Path = "/" + JobsDir + "/" + j.GetName()
		}
	}
	return out
}
