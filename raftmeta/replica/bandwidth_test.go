package replica

import (
	"testing"
	"time"
)

func TestASessionKeepsItsPartUntilItsWriteBackIsPaid(t *testing.T) {
	const mib = 1 << 20
	s, now := &division{total: 2 * mib}, time.Unix(1e9, 0)
	partAfter := func(d time.Duration) int64 { return s.partOf(1, now.Add(d), func() int { return 1000 }) }
	s.report(1, 1, divideEvery, now)
	partAfter(0)
	s.report(1, 25*mib, divideEvery, now) // 24 are owed, which takes 12 s
	if got := partAfter(12 * time.Second); got != 2*mib {
		t.Errorf("in debt it gets %d bytes a second", got)
	}
	if got := partAfter(14 * time.Second); got != 2*mib/1000 {
		t.Errorf("when idle it gets %d bytes a second", got)
	}
}
