package attr

import (
	"cmp"
	"fmt"

	"rfs"
	"rfs/raftmeta/metapb"
)

// Quota is an account's usage or limit.
type Quota struct {
	Bytes int64 `json:"bytes"` // sizes of files. Two hard links of a file count once, and its holes count like bytes
	Files int64 `json:"files"` // inodes of all types
}

// Account is what a quota counts: the files of a directory's tree, of a user or of a group. A tree below the directory
// with an account of its own does not count.
type Account struct {
	Dir   rfs.InodeID // or the number of a user's or group's account
	Path  string      // set for a job's space when the leader reports the account unasked
	Limit Quota       // 0: none
	Used  Quota
	// Counting says that Used does not yet include all files that existed before the account was created.
	Counting bool
	Around   rfs.InodeID // the account of the parent directory; 0: none
}

// Full returns the used fraction of the byte limit or the file limit, whichever is higher. It returns 0 if there is no
// limit.
func (a *Account) Full() (part float64) {
	if a.Limit.Bytes > 0 {
		part = float64(a.Used.Bytes) / float64(a.Limit.Bytes)
	}
	if a.Limit.Files > 0 {
		part = max(part, float64(a.Used.Files)/float64(a.Limit.Files))
	}
	return part
}

// Name returns the path of a job's space, or else the result of NameAccount.
func (a *Account) Name() string { return cmp.Or(a.Path, NameAccount(a.Dir)) }

// Slack is the most by which each session may exceed a limit. Since version 3 a limit of files is exact, and
// Slack.Files only sets how many spare files a session reserves.
var Slack = Quota{Bytes: 64 << 20, Files: 1024}

// Unlimited is more than any session adds.
var Unlimited = Quota{Bytes: 1 << 62, Files: 1 << 62}

// Accounts are the accounts to which an inode is charged: those of an ancestor directory, its user and its group. 0
// means none.
type Accounts [3]rfs.InodeID

// User and group accounts are numbered within two metadata shards that contain no inodes.
const (
	users  = 0xfffe
	groups = 0xffff
)

func UserAccount(uid uint32) rfs.InodeID  { return users<<48 | rfs.InodeID(uid) }
func GroupAccount(gid uint32) rfs.InodeID { return groups<<48 | rfs.InodeID(gid) }

// reservedBit distinguishes the result of ReservedFiles from the number of an inode, a link group or a pack.
const reservedBit = 1 << 45

// ReservedFiles returns the object number that stands for the file reservations in an account. The leader recalls this
// object like a directory.
func ReservedFiles(account rfs.InodeID) rfs.InodeID { return account | reservedBit }

// ReservedIn is the inverse of ReservedFiles, SpareBytes and RoomElsewhere. It returns 0 for other numbers.
func ReservedIn(recalled rfs.InodeID) rfs.InodeID {
	if recalled&reservedBit == 0 {
		return 0
	}
	return recalled &^ (spareBits | groupBit)
}

// spareBits distinguish the result of SpareBytes from all other numbers.
const spareBits = reservedBit | packBit

// SpareBytes returns the object number that stands for the bytes that sessions have reserved in an account beyond
// their need. The leader recalls this object like a directory.
func SpareBytes(account rfs.InodeID) rfs.InodeID { return account | spareBits }

// RoomElsewhere returns the object number that stands for the room of an account that other Raft groups hold. The
// leader fetches that room where it would recall a directory.
func RoomElsewhere(account rfs.InodeID) rfs.InodeID { return account | reservedBit | groupBit }

// IsOwner reports whether an account belongs to a user or group.
func IsOwner(account rfs.InodeID) bool { return account.Shard() >= users }

// Owner returns the user or group to which the account belongs. Both are nil for a directory's account.
func (a *Account) Owner() (uid, gid *uint32) {
	id := uint32(a.Dir)
	switch a.Dir.Shard() {
	case users:
		return &id, nil
	case groups:
		return nil, &id
	}
	return nil, nil
}

// NameAccount describes an account for use in messages.
func NameAccount(account rfs.InodeID) string {
	switch account.Shard() {
	case users:
		return fmt.Sprint("user ", uint32(account))
	case groups:
		return fmt.Sprint("group ", uint32(account))
	}
	return "directory " + account.String()
}

func (a *Attr) Accounts() Accounts {
	return Accounts{a.Account, UserAccount(a.UID), GroupAccount(a.GID)}
}

// AccountsOfNew returns the accounts that will count a new inode in dir.
func AccountsOfNew(dir *Attr, op Creation) Accounts {
	a := New(dir, 0, op.GetMode(), op.GetUid(), op.GetGid(), 0)
	return a.Accounts()
}

// Add returns q + x.
func (q Quota) Add(x Quota) Quota { return Quota{q.Bytes + x.Bytes, q.Files + x.Files} }

// Sub returns q - x.
func (q Quota) Sub(x Quota) Quota { return Quota{q.Bytes - x.Bytes, q.Files - x.Files} }

// Counts returns what an inode adds to its account.
func (a *Attr) Counts() Quota {
	if a.IsRegular() {
		return Quota{Bytes: a.Size, Files: 1}
	}
	return Quota{Files: 1}
}

func QuotaToPB(q Quota) *metapb.Amount { return &metapb.Amount{Bytes: q.Bytes, Files: q.Files} }

func QuotaFromPB(p *metapb.Amount) Quota { return Quota{Bytes: p.GetBytes(), Files: p.GetFiles()} }

func AccountToPB(a *Account) *metapb.Quota {
	return &metapb.Quota{Account: uint64(a.Dir), Limit: QuotaToPB(a.Limit), Used: QuotaToPB(a.Used), Counting: a.Counting, Around: uint64(a.Around), Path: a.Path}
}

func AccountFromPB(p *metapb.Quota) Account {
	return Account{Dir: rfs.InodeID(p.GetAccount()), Limit: QuotaFromPB(p.GetLimit()), Used: QuotaFromPB(p.GetUsed()), Counting: p.GetCounting(), Around: rfs.InodeID(p.GetAround()), Path: p.GetPath()}
}
