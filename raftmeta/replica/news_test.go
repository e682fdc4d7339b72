package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// Clients hear of several maps at once, if these follow each other closely.
func TestSeveralMapsAreOneMessage(t *testing.T) { synctest.Test(t, testSeveralMapsAreOneMessage) }

func testSeveralMapsAreOneMessage(t *testing.T) {
	c := began(t, 1, nil)
	heard := make(chan *placement.Map, 100)
	cl := c.session(attr.Events{MapChanged: func(m *placement.Map) { heard <- m }})
	first := <-heard
	l := c.Replicas[c.Leader()].R.lead.Load()
	l.news.mu.Lock()
	l.news.next = time.Now().Add(time.Hour)
	l.news.mu.Unlock()
	for i := range first.Targets {
		metatest.OK(t, cl.RegisterTarget(c.Ctx(), first.Targets[i], false))
	}
	last := metatest.Must[*placement.Map](t)(c.client().RefreshMap(c.Ctx())).Epoch
	l.news.mu.Lock()
	if !l.news.queued || l.news.told() != first.Epoch {
		t.Errorf("clients have heard of epoch %d, want %d and the rest later", l.news.told(), first.Epoch)
	}
	l.tellMap()
	l.news.mu.Unlock()
	if m := <-heard; m.Epoch != last {
		t.Errorf("the client hears of epoch %d, want %d", m.Epoch, last)
	}
}
