package client_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/raftmeta/metatest"
	"rfs/transport"
)

// countedDials counts a client's connections.
type countedDials struct {
	transport.Transport
	n atomic.Int32
}

func (d *countedDials) carriedBy(t transport.Transport) {
	d.Transport = metatest.Tap(t, func(_ transport.Addr, call metatest.Call) metatest.Call {
		d.n.Add(1)
		return call
	})
}

func TestTheFirstWriteFindsItsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials countedDials
		fs := newClientWith(t, newCluster(t), client.Config{Transport: &dials})
		fs.DialAhead()
		time.Sleep(time.Second)
		ahead, f := dials.n.Load(), createFile(t, fs, "/f")
		writeAt(t, f, pattern(1, 8*unit), 0)
		if mustSync(t, f); ahead == 0 || dials.n.Load() != ahead {
			t.Errorf("%d connections ahead, and %d in the end", ahead, dials.n.Load())
		}
	})
}
