package node

import (
	"context"
	"net/http"
	"sync"
	"time"

	"rfs/internal/observe/overview"
	"rfs/raftmeta/session"
)

const (
	// pageLife is how long the daemon caches the status page. The HTTP port needs no authentication, so the cache
	// limits the load that browsers can put on the metadata service.
	pageLife = 2 * time.Second
	// pageWait is the timeout for gathering the data of one page.
	pageWait = 5 * time.Second
)

// statusPage serves the status page of a daemon.
type statusPage struct {
	d    *Daemon
	meta *session.Client

	mu   sync.Mutex // held while the page is refreshed
	last overview.Page
	at   time.Time
}

func (s *statusPage) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	if time.Since(s.at) > pageLife {
		s.last, s.at = s.ask(), time.Now()
	}
	page := s.last
	s.mu.Unlock()
	page.ServeHTTP(w, r)
}

func (s *statusPage) ask() overview.Page {
	d := s.d
	page := overview.Page{Node: d.node.Name, Links: d.links(), Names: d.cfg.HTTP.Names}
	ctx, cancel := context.WithTimeout(d.ctx, pageWait)
	defer cancel()
	page.Overview, page.Err = new(overview.Watch).Ask(ctx, s.meta, d.ownPicture())
	return page
}

// links counts the daemon's links by carrier.
func (d *Daemon) links() []overview.Link {
	st, why := d.network.Transport.Stats(), "the device or the peer's: see the log"
	if _, err := d.network.Fabric(); err != nil {
		why = err.Error()
	}
	return []overview.Link{{Carrier: "rdma", Count: st.LinksRDMA}, {Carrier: "tcp", Count: st.LinksTCP, Why: why}, {Carrier: "unix", Count: st.LinksUnix, Why: "same host"}}
}
