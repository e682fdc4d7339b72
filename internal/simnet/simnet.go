// Package simnet is a network in memory, for the simulator and for tests in testing/synctest. It owns hosts, the
// connections between them, and the time that bytes take.
//
//	host a                                           host b
//	Dial --> conn.Write --> stream: chunks, each --> conn.Read <-- Accept
//	         conn.Read  <-- with its arrival time <- conn.Write
//
// A goroutine that waits for the network waits on channels and timers only, so a bubble's time passes meanwhile.
// Kill, Cut, Reset, Throttle and Narrow are the faults.
package simnet

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"hash/fnv"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"rfs/internal/base/pause"
)

// A Network carries streams between hosts. Written bytes arrive later, in the order of their stream.
type Network struct {
	anybody *Host // dials for Network.Dial
	slow    int   // of 1000 writes, how many take up to 100 times as long

	mu      sync.Mutex
	rng     *rand.Rand // nil: the network is steady
	hosts   map[string]*Host
	cuts    map[[2]string]time.Time // when the partition between two hosts ends
	links   map[string]*link        // of the hosts whose links have a fault
	streams []*stream               // the open ones
	log     hash.Hash64             // digest of each write: its length, where it goes and when it arrives
}

// New returns a network with pseudo-random delays: 20 to 220 µs, and up to 100 times as long for a few writes.
func New(seed uint64) *Network {
	n := Steady()
	n.slow, n.rng = int(seed%50), rand.New(rand.NewPCG(seed, 0))
	return n
}

// Latency is how long each write takes on a steady network.
const Latency = 50 * time.Microsecond

// Steady returns a network on which each write takes Latency. In a bubble, a shorter chain of messages always ends
// before a longer one.
func Steady() *Network {
	n := &Network{hosts: map[string]*Host{}, cuts: map[[2]string]time.Time{}, links: map[string]*link{}, log: fnv.New64a()}
	n.anybody = &Host{n: n, Name: "anybody", Life: context.Background()}
	return n
}

// Digest returns a digest of all writes on a seeded network. Two runs with the same seed must have the same digest.
func (n *Network) Digest() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.log.Sum64()
}

// Dial is like Host.Dial, from a host that no fault affects.
func (n *Network) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return n.anybody.Dial(ctx, network, address)
}

// Listen boots a host for the address, and returns its listener. It has the signature of net.Listen.
func (n *Network) Listen(_, address string) (net.Listener, error) {
	name, _, _ := strings.Cut(address, ":")
	return n.Boot(name).Listen(), nil
}

// A Host is one run of a process, with its end of the network.
type Host struct {
	n      *Network
	Name   string
	accept chan *conn
	Life   context.Context // ends when it is killed
	end    context.CancelFunc
	deaf   bool // its listener is closed. The network's mu guards it
}

// Boot returns the host of a new process. An earlier host of this name must be dead.
func (n *Network) Boot(name string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := &Host{n: n, Name: name, accept: make(chan *conn, 1024)}
	h.Life, h.end = context.WithCancel(context.Background())
	for _, s := range slices.Clone(n.streams) {
		if s.from.Name == name { // a stream that a power cut left open
			s.end(syscall.ECONNRESET, true)
		}
	}
	n.hosts[name] = h
	return h
}

// Kill takes the host off the network. Bytes that it has sent still arrive; later ones go nowhere. Its peers see their
// connections closed. With silent, as when a machine loses its power, peers notice nothing until the name boots again.
func (h *Host) Kill(silent bool) {
	n := h.n
	n.mu.Lock()
	defer n.mu.Unlock()
	if !h.Alive() {
		return
	}
	h.end()
	if !silent {
		delete(n.hosts, h.Name)
	}
	for _, s := range slices.Clone(n.streams) {
		switch {
		case s.to == h:
			s.void = silent
			s.end(syscall.ECONNRESET, true)
		case s.from == h && silent:
			s.void = true
		case s.from == h:
			s.end(io.EOF, false)
		}
	}
}

// Alive reports whether the host has not been killed.
func (h *Host) Alive() bool { return h.Life.Err() == nil }

func pair(a, b string) [2]string {
	return [2]string{min(a, b), max(a, b)}
}

// Cut stops all streams between two hosts for a time. Bytes that are sent meanwhile arrive afterwards.
func (n *Network) Cut(a, b string, d time.Duration) {
	n.CutOneWay(a, b, d)
	n.CutOneWay(b, a, d)
}

// CutOneWay is Cut for the bytes from one host to another.
func (n *Network) CutOneWay(from, to string, d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if until, way := time.Now().Add(d), [2]string{from, to}; until.After(n.cuts[way]) {
		n.cuts[way] = until
	}
}

// Reset breaks all streams between two hosts. Bytes on their way are lost.
func (n *Network) Reset(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range slices.Clone(n.streams) {
		if pair(s.from.Name, s.to.Name) == pair(a, b) {
			s.end(syscall.ECONNRESET, true)
		}
	}
}

// Up returns the hosts that are alive.
func (n *Network) Up() (out []*Host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(n.hosts)) {
		if h := n.hosts[name]; h.Alive() {
			out = append(out, h)
		}
	}
	return out
}

// delay picks the arrival time of a message from one host to another. mu is held.
func (n *Network) delay(from, to string) time.Time {
	at := time.Now()
	if until := n.cuts[[2]string{from, to}]; until.After(at) {
		at = until
	}
	if n.rng == nil {
		return at.Add(Latency)
	}
	d := 20*time.Microsecond + time.Duration(n.rng.Int64N(int64(200*time.Microsecond)))
	if n.rng.IntN(1000) < n.slow {
		d *= time.Duration(1 + n.rng.IntN(100))
	}
	return at.Add(d)
}

// Dial opens a stream to a listener; it has the signature of net.Dialer.DialContext.
func (h *Host) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	name, _, _ := strings.Cut(address, ":")
	n := h.n
	n.mu.Lock()
	at := n.delay(h.Name, name)
	n.mu.Unlock()
	if !pause.For(ctx, time.Until(at)) {
		return nil, fmt.Errorf("dial %s: %w", address, ctx.Err())
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	to := n.hosts[name]
	if to == nil || !h.Alive() || to.deaf && to.Alive() {
		return nil, fmt.Errorf("dial %s: %w", address, syscall.ECONNREFUSED)
	}
	if !to.Alive() { // a host that has lost power never answers
		n.mu.Unlock()
		<-ctx.Done()
		n.mu.Lock()
		return nil, fmt.Errorf("dial %s: %w", address, ctx.Err())
	}
	there := &stream{n: n, from: h, to: to, wake: make(chan struct{}, 1)}
	back := &stream{n: n, from: to, to: h, wake: make(chan struct{}, 1)}
	near, far := &conn{in: back, out: there}, &conn{in: there, out: back}
	select {
	case to.accept <- far:
	default:
		return nil, fmt.Errorf("dial %s: %w", address, syscall.ECONNREFUSED)
	}
	n.streams = append(n.streams, there, back)
	return near, nil
}

// A listener accepts the connections to a host. A host has one listener.
type listener struct {
	h      *Host
	closed chan struct{}
	once   sync.Once
}

// Listen returns the listener of the host.
func (h *Host) Listen() net.Listener { return &listener{h: h, closed: make(chan struct{})} }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.h.accept:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close makes a live host refuse new connections, and resets those that are waiting to be accepted.
func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	h := l.h
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	h.deaf = true
	for h.Alive() {
		select {
		case c := <-h.accept:
			c.in.end(syscall.ECONNRESET, true)
			c.out.end(syscall.ECONNRESET, true)
		default:
			return nil
		}
	}
	return nil
}

func (l *listener) Addr() net.Addr { return addr(l.h.Name) }

type addr string

func (addr) Network() string  { return "sim" }
func (a addr) String() string { return string(a) }

// A stream is one direction of a connection. Its fields are guarded by the network's mu.
type stream struct {
	n        *Network
	from, to *Host
	chunks   []chunk
	last     time.Time // when the newest chunk arrives
	err      error     // returned after the last chunk: io.EOF or a reset
	void     bool      // written bytes go nowhere, without an error
	deadline time.Time // the read deadline
	wake     chan struct{}
}

type chunk struct {
	at time.Time
	b  []byte
}

// end ends the stream. With lost, bytes on their way are dropped. mu is held.
func (s *stream) end(err error, lost bool) {
	if s.err != nil && !errors.Is(s.err, io.EOF) {
		return
	}
	if s.err = err; lost {
		s.chunks = nil
	}
	pause.Signal(s.wake)
	if i := slices.Index(s.n.streams, s); i >= 0 {
		s.n.streams = slices.Delete(s.n.streams, i, i+1)
	}
}

func (s *stream) write(b []byte) (int, error) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	switch {
	case s.void:
		return len(b), nil
	case s.err != nil:
		return 0, syscall.EPIPE
	}
	if at := s.n.delay(s.from.Name, s.to.Name); at.After(s.last) {
		s.last = at
	}
	s.passLinks(len(b))
	if s.n.rng != nil {
		fmt.Fprintln(s.n.log, s.last.UnixNano(), s.from.Name, s.to.Name, len(b))
	}
	s.chunks = append(s.chunks, chunk{s.last, slices.Clone(b)})
	pause.Signal(s.wake)
	return len(b), nil
}

// receive returns bytes that have arrived. If there are none, it returns the arrival time of the next ones, or the
// zero time if none are in flight.
func (s *stream) receive(b []byte) (n int, until time.Time, err error) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	now := time.Now()
	switch {
	case !s.deadline.IsZero() && !s.deadline.After(now):
		return 0, until, os.ErrDeadlineExceeded
	case len(s.chunks) == 0 && s.err != nil:
		return 0, until, s.err
	case len(s.chunks) > 0 && !s.chunks[0].at.After(now):
		n = copy(b, s.chunks[0].b)
		if s.chunks[0].b = s.chunks[0].b[n:]; len(s.chunks[0].b) == 0 {
			s.chunks = s.chunks[1:]
		}
		return n, until, nil
	case len(s.chunks) > 0:
		until = s.chunks[0].at
	}
	if !s.deadline.IsZero() && (until.IsZero() || s.deadline.Before(until)) {
		until = s.deadline
	}
	return 0, until, nil
}

func (s *stream) read(b []byte) (int, error) {
	for {
		n, until, err := s.receive(b)
		if n > 0 || err != nil || len(b) == 0 {
			return n, err
		}
		if until.IsZero() {
			<-s.wake
			continue
		}
		t := time.NewTimer(time.Until(until))
		select {
		case <-t.C:
		case <-s.wake:
			t.Stop()
		}
	}
}

// A conn is one end of a connection.
type conn struct {
	in, out *stream
}

func (c *conn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }

// Close ends the connection after the bytes that were written. The peer of a host without power notices nothing.
func (c *conn) Close() error {
	c.in.n.mu.Lock()
	defer c.in.n.mu.Unlock()
	if !c.out.void {
		c.out.end(io.EOF, false)
	}
	c.in.end(net.ErrClosed, true)
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return addr(c.in.to.Name) }
func (c *conn) RemoteAddr() net.Addr { return addr(c.in.from.Name) }

func (c *conn) SetDeadline(t time.Time) error      { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(t time.Time) error { return nil } // a write never waits
func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.n.mu.Lock()
	defer c.in.n.mu.Unlock()
	c.in.deadline = t
	pause.Signal(c.in.wake)
	return nil
}
