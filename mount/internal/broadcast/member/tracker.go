package member

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"sync"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/mountapi/swarm"
	"rfs/transport/wire"
)

// The window is how many bundles the swarm reads from the targets at once. It grows while a bundle takes less than a
// tick, and shrinks otherwise. If all members read at once, all bundles would come late, and the clients would
// consider the targets slow and read other shards instead.
const leastWindow, mostWindow = 4, 32

// A tracker decides who reads which bundle from the targets. Its work grows with the bundles, and not with the members.
type tracker struct {
	planned chan struct{} // closed when plan and key are set
	plan    *Plan
	key     ed25519.PrivateKey
	reading chan struct{} // semaphore: one token per first grant that is neither sealed nor overdue, plus held

	mu      sync.Mutex
	grants  []grant       // indexed by bundle; bundles beyond the end were never granted
	held    int           // tokens withheld to keep the window below mostWindow
	spare   int64         // the bytes that may still be granted again
	typical time.Duration // typical time from a grant to its seal; 0 if not known yet
}

// A grant records when and how often a bundle was granted.
type grant struct {
	at     time.Time // time of the last grant or seal
	again  uint8     // number of repeat grants; each one doubles the wait for the next
	sealed bool
	token  *time.Timer // returns the grant's token to the window when the seal is overdue
}

func newTracker() *tracker {
	t := &tracker{planned: make(chan struct{}), reading: make(chan struct{}, mostWindow), held: mostWindow - leastWindow}
	for range t.held {
		t.reading <- struct{}{}
	}
	return t
}

// begin publishes the plan. spent is what earlier rounds have read from the targets.
func (t *tracker) begin(p *Plan, spent int64) {
	_, t.key, _ = ed25519.GenerateKey(nil) // crypto/rand does not fail
	t.plan, t.spare = p, p.Bytes-spent
	close(t.planned)
}

func (t *tracker) answer(ctx context.Context, request []byte) (wire.Status, []byte) {
	select {
	case <-t.planned:
	default:
		pause.Until(ctx, patience, t.planned)
		return wire.StatusWouldBlock, nil
	}
	switch p := t.plan; {
	case request[0] == askPlan:
		b := le.AppendUint64(le.AppendUint32(nil, uint32(len(p.starts))), uint64(p.Cost))
		return wire.StatusOK, append(b, t.key.Public().(ed25519.PublicKey)...)
	case request[0] == askClaim:
		return t.claim(ctx, decodeNumbers(request[1:]))
	case len(request) == 5+sha256.Size && t.noteSeal(int(le.Uint32(request[1:]))):
		return wire.StatusOK, ed25519.Sign(t.key, request)
	}
	return wire.StatusBadRequest, nil
}

// claim waits for room in the window, and grants the next bundle. Once all have been granted, it grants one of the
// overdue bundles in lacking again.
func (t *tracker) claim(ctx context.Context, lacking []uint32) (wire.Status, []byte) {
	ctx, cancel := context.WithTimeout(ctx, swarm.Silence/2)
	defer cancel()
	select {
	case t.reading <- struct{}{}:
	case <-ctx.Done():
		return wire.StatusWouldBlock, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	i := len(t.grants)
	if i < len(t.plan.starts) {
		t.grants = append(t.grants, grant{at: time.Now(), token: time.AfterFunc(t.seedTime(), func() { <-t.reading })})
	} else {
		<-t.reading
		if i = t.grantAgain(lacking); i < 0 {
			return wire.StatusNotFound, nil
		}
	}
	parts, _ := t.plan.bundle(i)
	return wire.StatusOK, appendParts(le.AppendUint32(nil, uint32(i)), parts)
}

// seedTime returns the time after which a seal is overdue. mu is held.
func (t *tracker) seedTime() time.Duration {
	if t.typical == 0 {
		return swarm.Silence
	}
	return max(patience, 3*t.typical)
}

// grantAgain grants and returns the first bundle in lacking whose last grant has timed out and whose size fits into
// t.spare. It returns -1 if there is none. mu is held.
func (t *tracker) grantAgain(lacking []uint32) int {
	for _, i := range lacking {
		if int(i) >= len(t.grants) {
			continue
		}
		g, wait := &t.grants[i], patience
		if !g.sealed {
			wait = t.seedTime()
		}
		if _, size := t.plan.bundle(int(i)); time.Since(g.at) >= wait<<g.again && size <= t.spare {
			g.at, g.again, g.sealed, t.spare = time.Now(), g.again+1, false, t.spare-size
			return int(i)
		}
	}
	return -1
}

// giveBack releases a bundle's token, and grows or shrinks the window according to how long the bundle took. mu is
// held.
func (t *tracker) giveBack(took time.Duration) {
	switch {
	case took > tick && t.held < mostWindow-leastWindow:
		t.held++
		return
	case took <= tick && t.held > 0:
		t.held--
		<-t.reading
	}
	<-t.reading
}

// noteSeal records that a bundle has been seeded. It returns false if the bundle was never granted.
func (t *tracker) noteSeal(i int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i >= len(t.grants) {
		return false
	}
	g := &t.grants[i]
	took := time.Since(g.at)
	if g.token != nil && g.token.Stop() {
		t.giveBack(took)
	}
	if !g.sealed {
		t.typical = max(1, cmp.Or(t.typical, took)*7/8+took/8)
	}
	g.at, g.sealed, g.token = time.Now(), true, nil
	return true
}
