package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"rfs/verbs"
	"rfs/verbs/discover"
)

// A Baseline is a measurement of the same payload without rfs.
type Baseline struct {
	Name  string        `json:"name"` // "stream", "packets", "ib_read_bw" ...
	Bytes int64         `json:"bytes"`
	Time  time.Duration `json:"ns"`     // 0: it could not be measured
	CPU   time.Duration `json:"cpu_ns"` // CPU time of both ends
	P50   time.Duration `json:"p50_ns"` // median round-trip time; 0 for the other kinds
}

// baseline measures the baseline of t. It returns nil for round trips at a depth above 1, which have no baseline.
func (c *peerClient) baseline(ctx context.Context, t Transfer) (*Baseline, error) {
	switch {
	case t.Kind == Echo && t.Depth > 1:
		return nil, nil
	case t.Carrier == "rdma" && !c.software:
		return c.perftest(ctx, t)
	case c.bare != "" && t.Kind != Echo:
		return c.packets(ctx, t)
	}
	return c.stream(ctx, t)
}

// streamHead is the length of a bare stream's header, which holds the kind and the call size. Depending on the kind,
// the server then discards the client's bytes, sends bytes, or echoes each piece of that size.
const streamHead = 5

// stream measures one bare stream over the network of the connection, written and
// read in pieces of the call's size.
func (c *peerClient) stream(ctx context.Context, t Transfer) (*Baseline, error) {
	addr, err := call(ctx, c.conns[0], request{kind: askStream}, nil, nil)
	if err != nil {
		return nil, err
	}
	nc, err := new(net.Dialer).DialContext(ctx, c.addr.Network, string(addr))
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { _ = nc.SetDeadline(time.Unix(1, 0)) })()
	before, err := c.cpu(ctx, t.Carrier)
	if err != nil {
		return nil, err
	}
	head := binary.LittleEndian.AppendUint32([]byte{asks[t.Kind]}, uint32(t.Size))
	if _, err := nc.Write(head); err != nil {
		return nil, err
	}
	b, hist := &Baseline{Name: "stream"}, hdrhistogram.New(1, int64(time.Hour), 2)
	buf, start := make([]byte, t.Size), time.Now()
	for now := start; now.Before(start.Add(t.Time)); {
		if t.Kind != Read {
			if _, err := nc.Write(buf); err != nil {
				return nil, err
			}
		}
		if t.Kind != Write {
			if _, err := io.ReadFull(nc, buf); err != nil {
				return nil, err
			}
		}
		b.Bytes += int64(t.Size)
		then := time.Now()
		_ = hist.RecordValue(int64(then.Sub(now)))
		now = then
	}
	b.Time = time.Since(start)
	if t.Kind == Echo {
		b.Bytes, b.P50 = 2*b.Bytes, quantile(hist, 50)
	}
	after, err := c.cpu(ctx, t.Carrier)
	b.CPU = after - before
	return b, err
}

// stream opens a listener for one bare stream, and returns its address.
func (p *peer) stream() ([]byte, error) {
	network, address := p.listener.Addr().Network(), p.listener.Addr().String()
	if host, _, err := net.SplitHostPort(address); err == nil {
		address = net.JoinHostPort(host, "0")
	} else {
		address += ".stream"
	}
	l, err := net.Listen(network, address)
	if err != nil {
		return nil, err
	}
	go func() {
		defer l.Close()
		_ = l.(interface{ SetDeadline(time.Time) error }).SetDeadline(time.Now().Add(time.Minute))
		if nc, err := l.Accept(); err == nil {
			serveStream(nc)
		}
	}()
	return []byte(l.Addr().String()), nil
}

func serveStream(nc net.Conn) {
	defer nc.Close()
	var head [streamHead]byte
	_, err := io.ReadFull(nc, head[:])
	buf := make([]byte, binary.LittleEndian.Uint32(head[1:]))
	for err == nil {
		switch head[0] {
		case askWrite:
			_, err = nc.Read(buf)
		case askRead:
			_, err = nc.Write(buf)
		default:
			if _, err = io.ReadFull(nc, buf); err == nil {
				_, err = nc.Write(buf)
			}
		}
	}
}

// perftests are the programs of perftest that move payload as each kind does. The
// server pulls a write with RDMA READ and pushes a read with RDMA WRITE; a round
// trip is two SENDs.
var perftests = map[string]string{Write: "ib_read_bw", Read: "ib_write_bw", Echo: "ib_send_lat"}

// perftest runs the matching perftest program on the device that carried t, with as many messages as t had calls (at
// least 1000). It measures the program's startup CPU time in a few very short runs, and subtracts it.
func (c *peerClient) perftest(ctx context.Context, t Transfer) (*Baseline, error) {
	const few = 10
	n := max(t.Calls, 1000)
	b, err := c.perftestOf(ctx, t, int(n))
	if err != nil {
		return nil, err
	}
	least := b.CPU
	for range 3 { // some runs take longer to start
		start, err := c.perftestOf(ctx, t, few)
		if err != nil {
			return nil, err
		}
		least = min(least, start.CPU)
	}
	b.CPU = (b.CPU - least) * time.Duration(n) / time.Duration(n-few)
	return b, nil
}

// perftestOf runs the program for n messages.
func (c *peerClient) perftestOf(ctx context.Context, t Transfer, n int) (*Baseline, error) {
	host, err := netip.ParseAddrPort(c.addr.Address)
	if err != nil {
		return nil, err
	}
	route, path, err := pathTo(host.Addr())
	if err != nil {
		return nil, err
	}
	program, port, pairs := perftests[t.Kind], 20000+rand.N(10000), min(2, t.Depth) // queue pairs, as many as a connection of rfs has
	args := []string{program, "--CPU-freq", "--size", strconv.Itoa(t.Size), "--iters", strconv.Itoa(n / pairs), "--port", strconv.Itoa(port)}
	if t.Kind != Read { // perftest has no events for WRITE
		args = append(args, "--events")
	}
	if t.Kind == Echo {
		args = append(args, "--output", "latency")
	} else {
		args = append(args, "--output", "bandwidth", "--qp", strconv.Itoa(pairs), "--tx-depth", strconv.Itoa(t.Depth/pairs))
	}
	served := make(chan error, 1)
	go func() {
		text := route.Source.String() + " " + strings.Join(args, " ")
		_, err := call(ctx, c.conns[0], request{askPerftest, text}, nil, nil)
		served <- err
	}()
	var out string
	b := &Baseline{Name: program, Bytes: int64(n/pairs*pairs) * int64(t.Size)}
	var before time.Duration
	for try := 0; ; try++ { // retry until the other end listens
		if before, err = c.cpu(ctx, t.Carrier); err != nil {
			return nil, err
		}
		if out, err = runPerftest(ctx, path, append(args, host.Addr().String())); err == nil {
			break
		}
		select {
		case peerErr := <-served:
			return nil, errors.Join(peerErr, err)
		case <-time.After(100 * time.Millisecond):
		}
		if try == 50 {
			return nil, err
		}
	}
	if err := <-served; err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	after, err := c.cpu(ctx, t.Carrier)
	if err != nil {
		return nil, err
	}
	b.CPU = after - before
	words := strings.Fields("? " + out) // the figure is the last word, after warnings
	figure, err := strconv.ParseFloat(words[len(words)-1], 64)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s: %w", program, err)
	case figure <= 0 || math.IsInf(figure, 0):
		return b, nil // it could not measure the processor's clock
	case t.Kind == Echo: // microseconds one way
		b.Bytes, b.P50 = 2*b.Bytes, time.Duration(2000*figure)
		b.Time = time.Duration(n) * b.P50
	default: // MiB/s
		b.Time = time.Duration(float64(b.Bytes) / figure / (1 << 20) * 1e9)
	}
	return b, nil
}

// servePerftest runs the server's end: text is the client's address and the command.
func servePerftest(ctx context.Context, text string) error {
	args := strings.Fields(text)
	peer, err := netip.ParseAddr(args[0])
	if err != nil {
		return err
	}
	_, path, err := pathTo(peer)
	if err != nil {
		return err
	}
	_, err = runPerftest(ctx, path, args[1:])
	return err
}

// pathTo returns the route and the RDMA device that reach a peer.
func pathTo(peer netip.Addr) (discover.Route, discover.Path, error) {
	lib, err := verbs.Library()
	if err != nil {
		return discover.Route{}, discover.Path{}, err
	}
	return discover.To(lib, peer)
}

// runPerftest runs the program on the path's device.
func runPerftest(ctx context.Context, p discover.Path, args []string) (string, error) {
	if _, err := exec.LookPath(args[0]); err != nil {
		return "", fmt.Errorf("%w: install perftest", err)
	}
	args = append(args, "--ib-dev", p.Device, "--ib-port", strconv.Itoa(p.Port), "--gid-index", strconv.Itoa(p.GIDIndex))
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	b, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", cmd, err, b)
	}
	return string(b), nil
}

// deviceAddress returns an address of one of this machine's RDMA devices.
func deviceAddress() (netip.Addr, error) {
	lib, err := verbs.Library()
	if err != nil {
		return netip.Addr{}, err
	}
	ports, err := discover.Scan(lib)
	if err != nil {
		return netip.Addr{}, err
	}
	for i := len(ports) - 1; i >= 0; i-- {
		for _, g := range ports[i].GIDs {
			if g.Type == verbs.GIDRoCEv2 && g.Addr.Is4() && ports[i].State == verbs.PortActive {
				return g.Addr, nil
			}
		}
	}
	return netip.Addr{}, fmt.Errorf("%w with RoCE v2 and an IPv4 address: start the peer yourself with --listen", verbs.ErrNoDevice)
}
