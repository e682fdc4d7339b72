package state

import (
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
)

// A session reserves quota only for bytes beyond the file size that it knows. After another session has truncated the
// file, it can write up to the old size without a reservation, until it hears of the new size. So the bytes that were
// cut off count against the limits until all writers know of the truncation. The truncating client makes sure of that
// before it sends TrimDone.
//
//	used + sum of cut off + sum of reserved <= limit + sessions * Slack

func (ac *accounts) loadCut(k, v []byte) error {
	d := codec.NewDecoder(v)
	ac.cut[inoAt(k)] = d.I64()
	return d.End("size before truncations")
}

// noteCut is called before a truncation.
func (ac *accounts) noteCut(t *Tx, n *Inode) {
	accounts := n.Accounts()
	limited := slices.ContainsFunc(accounts[:], func(id rfs.InodeID) bool {
		a := ac.byID[id]
		return a != nil && a.limit.Bytes > 0
	})
	if !limited || n.Size <= ac.cut[n.Inode] || !ac.cluster.has(placement.Version2) {
		return
	}
	ac.cut[n.Inode] = n.Size
	t.set(keyOf(t.half, kCut).ino(n.Inode), encodeNumbers(n.Size))
}

func (ac *accounts) dropCut(t *Tx, ino rfs.InodeID) {
	if _, ok := ac.cut[ino]; ok {
		delete(ac.cut, ino)
		t.del(keyOf(t.half, kCut).ino(ino))
	}
}

// dropOldCuts drops the recorded sizes of files that no longer have a writer. Such records are left behind when the
// truncating client dies.
func (ac *accounts) dropOldCuts(t *Tx) {
	for ino := range ac.cut {
		if _, writers := ac.grants.users(ino); !writers && !ac.grants.recovers(ino) {
			ac.dropCut(t, ino)
		}
	}
}

// cutOff returns how many bytes of an account were cut off by truncations of which some writers may not have heard.
func (ac *accounts) cutOff(t *Tx, account rfs.InodeID) (sum int64) {
	for ino, size := range ac.cut {
		if n := t.readNode(ino); n != nil {
			if of := n.Accounts(); slices.Contains(of[:], account) {
				sum += max(size-n.Size, 0)
			}
		}
	}
	return sum
}
