package link

import (
	"sync/atomic"
)

// Stats counts the work of a Transport since it was made.
type Stats struct {
	LinksTCP, LinksUnix int64 // links that are currently up
	LinksRDMA           int64
	Clients             int64 // clients for which the server side has a session
	FramesIn, FramesOut int64
	BytesIn, BytesOut   int64
	Calls, Served       int64 // calls made as client, requests served as server
	Resent              int64 // requests sent again after a link broke
	Duplicates          int64 // requests received that the server knew already
	Executed            int64 // Duplicates that were executed again, because their pushed payload was lost
	Cancels             int64
	CreditWaits         int64 // calls that waited for the server's credits
	LinkErrors          int64 // links that ended with an error
	BadFrames           int64 // LinkErrors caused by a checksum mismatch or a malformed frame
	Refused             int64 // handshakes that the server side refused
	Panics              int64 // handlers that panicked
}

type counters struct {
	linksTCP, linksUnix, linksRDMA, framesIn, framesOut, bytesIn, bytesOut, calls, served, resent, duplicates,
	executed, cancels, creditWaits, linkErrors, badFrames, refused, panics atomic.Int64

	noQPair atomic.Pointer[error] // the most recent reason why any connection got no queue pair
}

// Why returns the most recent reason why a dialled link got no queue pair, or "" if that never happened.
func (t *Transport) Why() string {
	if why := t.stats.noQPair.Load(); why != nil {
		return (*why).Error()
	}
	return ""
}

// Stats returns the counts so far.
func (t *Transport) Stats() Stats {
	c := &t.stats
	t.mu.Lock()
	clients := len(t.sessions)
	t.mu.Unlock()
	return Stats{
		LinksTCP: c.linksTCP.Load(), LinksUnix: c.linksUnix.Load(), LinksRDMA: c.linksRDMA.Load(), Clients: int64(clients),
		FramesIn: c.framesIn.Load(), FramesOut: c.framesOut.Load(), BytesIn: c.bytesIn.Load(), BytesOut: c.bytesOut.Load(),
		Calls: c.calls.Load(), Served: c.served.Load(), Resent: c.resent.Load(), Duplicates: c.duplicates.Load(),
		Executed: c.executed.Load(), Cancels: c.cancels.Load(), CreditWaits: c.creditWaits.Load(),
		LinkErrors: c.linkErrors.Load(), BadFrames: c.badFrames.Load(), Refused: c.refused.Load(), Panics: c.panics.Load(),
	}
}
