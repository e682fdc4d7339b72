package transporttest

import (
	"io"
	"net"
	"path/filepath"
	"sync"
	"testing"

	"rfs/transport"
)

// A Proxy forwards the streams of a transport, and disturbs them as networks do.
type Proxy struct {
	Addr transport.Addr // where it listens

	l  net.Listener
	wg sync.WaitGroup

	mu     sync.Mutex
	piece  int // the longest piece forwarded at once
	filter Filter
	conns  map[net.Conn]<-chan struct{} // value: the channel passed to silence, or nil if the stream is not silenced
	closed bool
}

// A Filter gets each piece of a stream before it is forwarded, and may change or hold it. It
// reports whether to forward the piece. A piece that is not forwarded leaves a gap, so cut
// the stream next. A Filter is called from many goroutines.
type Filter func(toServer bool, piece []byte) bool

// NewProxy returns a Proxy in front of addr that ends with the test.
func NewProxy(t testing.TB, addr transport.Addr) *Proxy {
	t.Helper()
	at := "127.0.0.1:0"
	if addr.Network == "unix" {
		at = filepath.Join(t.TempDir(), "proxy")
	}
	l, err := net.Listen(addr.Network, at)
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{Addr: transport.Addr{Network: addr.Network, Address: l.Addr().String()}, l: l, piece: 32 << 10, conns: map[net.Conn]<-chan struct{}{}}
	p.wg.Go(func() { p.accept(addr) })
	t.Cleanup(p.close)
	return p
}

// Set makes f the filter of all further pieces; nil forwards all.
func (p *Proxy) Set(f Filter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.filter = f
}

// Shred makes streams that are opened from now on forward at most n bytes at a time.
func (p *Proxy) Shred(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.piece = n
}

// Cut breaks all streams.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		_ = c.Close()
	}
}

// silence makes the existing streams stop forwarding. They stay open until ch is closed.
func (p *Proxy) silence(ch <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		p.conns[c] = ch
	}
}

func (p *Proxy) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	_ = p.l.Close()
	p.Cut()
	p.wg.Wait()
}

func (p *Proxy) accept(addr transport.Addr) {
	for {
		in, err := p.l.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial(addr.Network, addr.Address)
		if err != nil {
			_ = in.Close()
			continue
		}
		if !p.track(in, out) {
			return
		}
		p.wg.Go(func() { p.forward(out, in, true) })
		p.wg.Go(func() { p.forward(in, out, false) })
	}
}

func (p *Proxy) track(in, out net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		_ = in.Close()
		_ = out.Close()
		return false
	}
	p.conns[in], p.conns[out] = nil, nil
	return true
}

func (p *Proxy) forward(to, from net.Conn, toServer bool) {
	defer func() {
		_ = to.Close()
		_ = from.Close()
		p.mu.Lock()
		delete(p.conns, from)
		p.mu.Unlock()
	}()
	p.mu.Lock()
	piece := make([]byte, p.piece)
	p.mu.Unlock()
	for {
		n, err := from.Read(piece)
		p.mu.Lock()
		f, until := p.filter, p.conns[from]
		p.mu.Unlock()
		if until != nil {
			<-until
			return
		}
		if n > 0 && (f == nil || f(toServer, piece[:n])) {
			if _, err := to.Write(piece[:n]); err != nil {
				return
			}
		}
		if err != nil {
			if cw, ok := to.(interface{ CloseWrite() error }); ok && err == io.EOF {
				_ = cw.CloseWrite()
			}
			return
		}
	}
}
