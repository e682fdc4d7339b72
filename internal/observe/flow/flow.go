// Package flow counts, for each account, the bytes that programs read and write, and the bytes that the client
// transfers for them. `rfs job show` compares the two:
//
//	client -> Meter -> the session's next report -> the leader's sums -> attr.JobSpace.Flow
//
// The counts are kept per account, not per mount, because one mount can serve many jobs.
package flow

import (
	"sync"
	"sync/atomic"

	"rfs"
)

// A Kind names a count. The fields of attr.Flow describe them.
type Kind int

const (
	Reads Kind = iota
	Read
	Fetched
	Writes
	Written
	Stored
	kinds
)

// Counts has a count of each Kind.
type Counts [kinds]int64

type counters [kinds]atomic.Int64

// A Meter counts without a lock, and allocates only for an account that was idle. The zero value is ready, and nil
// counts nothing.
type Meter struct {
	accounts sync.Map // rfs.InodeID to *counters
}

// Add adds to a count of an account. Files without an account are in no job's space, and do not count.
func (m *Meter) Add(account rfs.InodeID, k Kind, n int) {
	if m == nil || account == 0 {
		return
	}
	c, ok := m.accounts.Load(account)
	if !ok {
		c, _ = m.accounts.LoadOrStore(account, new(counters))
	}
	c.(*counters)[k].Add(int64(n))
}

// Take returns and resets the counts of a limited number of accounts. It drops idle accounts, and may lose a
// concurrent Add to such an account.
func (m *Meter) Take(most int) map[rfs.InodeID]Counts {
	taken := map[rfs.InodeID]Counts{}
	for account, c := range m.accounts.Range {
		if len(taken) >= most {
			break
		}
		var n Counts
		for k := range n {
			n[k] = c.(*counters)[k].Swap(0)
		}
		if n == (Counts{}) {
			m.accounts.Delete(account)
		} else {
			taken[account.(rfs.InodeID)] = n
		}
	}
	return taken
}
