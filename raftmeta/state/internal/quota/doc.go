// Package quota owns the accounts of directories, users and groups: their limits, their counts, the reservations of
// sessions, and the room that Raft groups lend each other (keys u, U, w, g, h and 7).
//
// No other package can write a count. One function does, addUsed, and these lead to it:
//
//	Count, Uncount   an inode is stored or deleted. Tx.PutNode calls Count for each inode
//	CountAgain       a program opens a file that a rename has replaced
//	CountDirs        the leader has existing inodes counted for a new quota, or for their users and groups (owners.go)
//	putLoan          room moves between Raft groups (loans.go)
//	setOwnerQuota    it adds nothing, and so creates the account of a user or group
//
// Other packages change a count through the inodes that they store. Attr.Accounts says which accounts count an inode,
// and Inode.Counts for how much. Code that changes the size, user, group or account of an inode, or marks it as
// replaced, trashed or a stub, must store it with Tx.PutNode, because Tx.PutQuietly does not count.
//
// Invariant: the count of an account is the sum of Inode.Counts over the inodes that name it, plus its room in other
// groups. It changes in the batch that changes these inodes. Audit checks that, and reserve.go bounds what sessions may
// add before they report it.
package quota
