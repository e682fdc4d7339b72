package roce

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"rfs/verbs"
)

// adapter plays a peer that asks for large READs at once. It is the carrier of its queue pair.
type adapter struct {
	nowhere
	q    *qpair
	mr   *verbs.MR
	mem  []byte
	came []header // READ responses and acknowledgements
	data []byte
}

const (
	testMTU    = 256
	testWindow = 1 << 20 / testMTU
)

func withAdapter(t *testing.T, story func(t *testing.T, a *adapter)) {
	mem := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(mem)
	synctest.Test(t, func(t *testing.T) {
		a := &adapter{mem: mem}
		a.q, a.mr = connected(t, mem, 31)
		synctest.Wait()
		a.q.lock()
		a.q.pd.h.carrier = a
		a.q.unlock()
		story(t, a)
	})
}

func (a *adapter) Send(_ netip.Addr, _ uint8, packets []Packet) {
	for _, p := range packets {
		var h header
		b := append(append(bytes.Clone(p.Head), p.Payload...), make([]byte, icrcSize)...)
		if payload, ok := h.parse(b); ok && h.op > readRequest && h.op <= acknowledge {
			a.came, a.data = append(a.came, h), append(a.data, payload...)
		}
	}
}

func (a *adapter) send(h header, congested bool) {
	if h.op != congestion {
		h.traits = traitsOf[h.op]
	}
	a.q.lock()
	a.q.input(&h, nil, congested)
	a.q.endBurst()
}

func (a *adapter) read(psn uint32, off, n int) {
	a.send(header{op: readRequest, psn: psn, addr: a.mr.SGE(off, n).Addr, key: a.mr.RKey(), length: uint32(n)}, false)
}

// round lets a round pass, and returns how many packets came at its end.
func (a *adapter) round() int {
	before := a.count()
	time.Sleep(shortestRound)
	synctest.Wait()
	return a.count() - before
}

func (a *adapter) count() int {
	a.q.mu.Lock()
	defer a.q.mu.Unlock()
	return len(a.came)
}

func TestReadResponsesHeedWindowAndCongestion(t *testing.T) {
	withAdapter(t, func(t *testing.T, a *adapter) {
		first, all := a.q.in.expected, len(a.mem)/testMTU
		a.read(first, 0, len(a.mem))
		a.send(header{op: writeOnly, psn: first + uint32(all), ack: true}, false)
		if n := a.count(); n != testWindow {
			t.Fatalf("%d packets came at once, want %d", n, testWindow)
		}
		a.send(header{op: congestion}, false)
		a.send(header{op: congestion}, false)
		if n, want := a.round(), testWindow*7/8+1; n != want {
			t.Errorf("%d packets came after a notice of congestion, want %d", n, want)
		}
		for a.round() > 0 {
		}
		if len(a.came) != all+1 || !bytes.Equal(a.data, a.mem) {
			t.Fatalf("%d packets came with %d bytes", len(a.came), len(a.data))
		}
		for i, h := range a.came {
			want, ok := map[int]opcode{0: readFirst, all - 1: readLast, all: acknowledge}[i]
			if !ok {
				want = readMiddle
			}
			if h.op != want || h.psn != first+uint32(i) {
				t.Fatalf("packet %d is %+v, want opcode %d", i, h, want)
			}
		}
	})
}

func TestAReadThatIsAskedAgainReplacesTheRest(t *testing.T) {
	withAdapter(t, func(t *testing.T, a *adapter) {
		first := a.q.in.expected
		a.read(first, 0, len(a.mem))
		a.came, a.data = nil, nil
		a.read(first+10, 10*testMTU, len(a.mem)-10*testMTU)
		if n, want := a.count()+a.round(), testWindow/2+1; n != want {
			t.Errorf("%d packets came after a loss, want %d", n, want)
		}
		for a.round() > 0 {
		}
		if !bytes.Equal(a.data, a.mem[10*testMTU:]) {
			t.Errorf("%d bytes came", len(a.data))
		}
	})
}

func TestAReadEndsWithItsGrant(t *testing.T) {
	withAdapter(t, func(t *testing.T, a *adapter) {
		a.read(a.q.in.expected, 0, len(a.mem))
		a.q.lock()
		a.q.access = 0
		a.q.unlock()
		if n := a.round(); n != 1 || a.came[testWindow].syndrome != nakAccess || a.q.state != verbs.QPError || a.round() != 0 {
			t.Errorf("%d more packets came, and the state is %v", n, a.q.state)
		}
	})
}

// The end that asks for data bounds it, so marks on that data concern its own window.
func TestMarkedReadResponsesShrinkTheWindow(t *testing.T) {
	withAdapter(t, func(t *testing.T, a *adapter) {
		before := a.q.out.window.size
		a.send(header{op: readMiddle, psn: a.q.out.sent}, true)
		if now := a.q.out.window.size; now != before-before/8 {
			t.Errorf("the window has %d packets, and had %d", now, before)
		}
	})
}
