package mount

import (
	"sync"
	"sync/atomic"
	"time"
)

// pageTrials is a token bucket that limits the cost of trying the page cache on files that turn out to be streamed. At
// open, a file with an unknown access pattern is charged for its bytes beyond smallFile, so the charge grows smoothly
// with the size. A short first READ refunds everything. Otherwise the unread part is refunded at close.
type pageTrials struct {
	mu    sync.Mutex
	spent int64     // bytes; guarded by mu
	at    time.Time // when spent was last lowered
}

// The bucket holds trialBurst bytes and refills at trialRate bytes a second, which costs about 2% of a processor. A
// file of up to trialBytes may overdraw it. So one large file gets its trial, but not every checkpoint that a node's
// ranks open at once: through the page cache, 64 ranks read theirs at half the speed. trialBytes is a compromise. A
// first scan by stdio gains from the page cache at any size, and a first read in long steps loses at any size.
const trialBytes, trialBurst, trialRate = 120 << 20, 24 << 20, 32 << 20

// A trial records what pageTrials has charged one handle.
type trial struct {
	unread  atomic.Int64 // bytes charged but not read yet
	started atomic.Bool
}

// begin charges the bucket for a file of the given size. It returns false if the bucket is empty.
func (p *pageTrials) begin(t *trial, size int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	gained := int64(min(now.Sub(p.at), time.Minute).Seconds() * trialRate)
	if p.spent, p.at = max(p.spent-gained, 0), now; p.spent >= trialBurst {
		return false
	}
	p.spent += size - smallFile
	t.unread.Store(size - smallFile)
	return true
}

// read notes a READ of n bytes for the page cache.
func (p *pageTrials) read(t *trial, n int) {
	if t.unread.Load() <= 0 {
		return
	}
	if !t.started.Swap(true) && n <= shortRead {
		p.end(t)
	}
	t.unread.Add(-int64(n))
}

// end refunds the bytes that a handle has not read.
func (p *pageTrials) end(t *trial) {
	if n := t.unread.Swap(0); n > 0 {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.spent -= n
	}
}
