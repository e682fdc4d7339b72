package rdma

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/transport/tcp"
	"rfs/verbs"
	"rfs/verbs/sim"
)

// TestPathLosesLongPackets has hosts with a larger MTU than a hop between them: short messages pass, long packets
// never do.
func TestPathLosesLongPackets(t *testing.T) {
	for _, x := range []struct {
		name    string
		passes  int // bytes of a packet
		carrier string
		why     string
	}{{"1500", 1400, "rdma", ""}, {"none", 250, "tcp", "loses long packets"}} {
		t.Run(x.name, func(t *testing.T) {
			w, f := simWorld(t)
			f.Fault(func(a sim.Attempt) sim.Verdict { return sim.Verdict{Drop: a.Packet > x.passes} })
			c, _ := w.pair(t, w.echo, func(c *tcp.Config) { c.FabricOnly = false })
			w.checkEcho(t, c, 50_000, 1)
			until(t, "carried by "+x.carrier+" because it "+x.why, func() bool { return c.Carrier() == x.carrier && strings.Contains(c.Why(), x.why) })
		})
	}
}

// TestPeerDiesInTheProbe has a peer that hangs up when the client waits for the first long packet. A peer that ended
// does not make packets shorter when it is back; one that does it each time does.
func TestPeerDiesInTheProbe(t *testing.T) {
	for deaths, want := range map[int]verbs.MTU{1: 5, 2: 4} {
		t.Run(fmt.Sprint(deaths), func(t *testing.T) {
			w, f := simWorld(t)
			r := &recorder{Provider: w.p}
			w.p, w.timers = r, verbs.DefaultTimers // slower than the end of the peer
			inner, addr := w.listen(t)
			l := &hangingUp{Listener: inner}
			dead := map[uint64]bool{} // queue pairs, by epoch
			f.Fault(func(a sim.Attempt) sim.Verdict {
				epoch := a.ID >> 32
				if a.Packet > 4000 && !dead[epoch] && len(dead) < deaths {
					dead[epoch] = true
					go l.hangUp()
				}
				return sim.Verdict{Drop: dead[epoch]}
			})
			serve(t, mustNew(t, w.config(w.fabric(t))), l, w.echo)
			cfg := w.config(w.fabric(t))
			cfg.Streams = 1
			c := dial(t, mustNew(t, cfg), addr)
			w.checkEcho(t, c, 50_000, 1)
			r.mu.Lock()
			defer r.mu.Unlock()
			last := verbs.MTU(0)
			for _, a := range r.attrs {
				if verbs.QPState(a.State) == verbs.QPRTR {
					last = verbs.MTU(a.PathMTU)
				}
			}
			if last != want {
				t.Errorf("after %d hangups packets have %v bytes, want %v", deaths, last, want)
			}
		})
	}
}

// hangingUp is a listener that can close the newest connection.
type hangingUp struct {
	net.Listener
	mu     sync.Mutex
	newest net.Conn
}

func (l *hangingUp) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.newest = c
	return c, err
}

func (l *hangingUp) hangUp() {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.newest.Close()
}

func TestNarrowEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &Fabric{narrow: map[netip.Addr]narrowing{}, cfg: Config{Log: slog.New(slog.DiscardHandler)}}
		q := &qpair{d: &device{f: f}, mtu: 5}
		for q.mtu > 1 {
			if err := q.Narrow(); err != nil {
				t.Fatal(err)
			}
			q.mtu = f.narrowed(q.peer, 5)
		}
		if err := q.Narrow(); err == nil || q.mtu != verbs.MTU(1) {
			t.Errorf("narrower than %v: %v", q.mtu, err)
		}
		time.Sleep(narrowFor)
		if got := f.narrowed(q.peer, 5); got != 5 {
			t.Errorf("after %v packets still have %v bytes", narrowFor, got)
		}
	})
}
