package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs"
)

// mapNews limits how often clients are told of a new cluster map. Telling 10 000 clients takes the leader most of a
// second, and maps change often while slots move. So one message may announce several maps. A client that needs a map
// earlier learns of it from the targets, which refuse its requests.
type mapNews struct {
	epoch atomic.Uint32 // the newest map epoch that has been announced

	mu     sync.Mutex
	next   time.Time // earliest time for the next announcement
	queued bool      // a newer map is waiting for that time
}

// The pause between two announcements is newsTime times the number of sessions.
const newsTime = 50 * time.Microsecond

// mapChanged announces the newest map to the clients, now or when the rate limit allows.
func (l *lead) mapChanged() {
	n := &l.news
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.queued {
		return
	}
	if wait := time.Until(n.next); wait > 0 {
		n.queued = true
		time.AfterFunc(wait, func() {
			n.mu.Lock()
			defer n.mu.Unlock()
			l.tellMap()
		})
		return
	}
	l.tellMap()
}

// tellMap wakes the polls of all sessions. news.mu is held.
func (l *lead) tellMap() {
	n := &l.news
	n.epoch.Store(uint32(l.r.st.Map().Epoch))
	l.grants.polls.wakeAll()
	n.queued, n.next = false, time.Now().Add(newsTime*time.Duration(l.leases.count()))
}

// told returns the newest map epoch that has been announced to clients.
func (n *mapNews) told() rfs.Epoch { return rfs.Epoch(n.epoch.Load()) }
