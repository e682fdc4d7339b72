package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/jedib0t/go-pretty/v6/text"

	"rfs/bench/internal/harness"
	"rfs/internal/base/carrier"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/transport"
	"rfs/transport/wire"
)

// The kinds of calls that the transport's benchmark makes.
const (
	Write = "write" // the server pulls the payload, as a target does in PREPARE
	Read  = "read"  // the server pushes the payload, as a target does in READ
	Echo  = "echo"  // the server returns the payload: a round trip
)

// TransportOptions say what Transport measures: every combination of the lists.
type TransportOptions struct {
	Transports []string // "tcp", "unix", "rdma", "roce", "dpdk", "auto"
	Kinds      []string // Write, Read, Echo
	Sizes      []int    // bytes of payload of a call
	Depths     []int    // calls under way on each connection
	Conns      int
	Time       time.Duration // of each measurement
	// Baseline repeats each measurement without rfs: with a bare stream, with perftest on the same device, or with
	// bare packets on shared memory.
	Baseline bool

	// Connect is the address of a ServeTransport on another machine, which must have the same Identity. If it is
	// empty, Transport starts a local server for each transport by running the command Peer.
	Connect  string
	Identity config.Identity
	// DPDK are the ports of this machine. Without them two processes on this machine share memory.
	DPDK     *config.DPDK
	Peer     []string
	Progress io.Writer // gets a line for each measurement
}

// A Transfer is one measurement.
type Transfer struct {
	Transport string        `json:"transport"` // as asked for
	Carrier   string        `json:"carrier"`   // as the connection chose
	Kind      string        `json:"kind"`
	Size      int           `json:"size"`
	Depth     int           `json:"depth"`
	Conns     int           `json:"conns"`
	Calls     int64         `json:"calls"`
	Time      time.Duration `json:"ns"`
	CPU       time.Duration `json:"cpu_ns"`                 // of both processes; with rdma, of their machines
	Copied    int64         `json:"copied_bytes,omitempty"` // payload that this end copied into packets for a port of DPDK
	P50       time.Duration `json:"p50_ns"`
	P99       time.Duration `json:"p99_ns"`
	P999      time.Duration `json:"p999_ns"`
	Baseline  *Baseline     `json:"baseline,omitempty"`
}

// Validate reports everything that is wrong with o.
func (o *TransportOptions) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, cli.Usage(format, args...)) }
	for _, t := range o.Transports {
		if !slices.Contains([]string{"tcp", "unix", "rdma", "roce", "dpdk", "auto"}, t) {
			bad("transport %q: want tcp, unix, rdma, roce, dpdk or auto", t)
		}
	}
	for _, k := range o.Kinds {
		if !slices.Contains([]string{Write, Read, Echo}, k) {
			bad("kind %q: want %s, %s or %s", k, Write, Read, Echo)
		}
	}
	for _, n := range o.Sizes {
		if n < 1 || n > transport.MaxPayload {
			bad("size of %d bytes: want 1 to %d", n, transport.MaxPayload)
		}
	}
	for _, d := range o.Depths {
		if d < 1 || d > 1024 {
			bad("depth %d: want 1 to 1024", d)
		}
	}
	if len(o.Sizes) == 0 {
		bad("no size: want a list such as 4KiB,1MiB")
	}
	if o.Conns < 1 || o.Time <= 0 {
		bad("%d connections for %v: want at least one, and a time", o.Conns, o.Time)
	}
	return errors.Join(errs...)
}

// Transport measures calls to a process that pulls, pushes or echoes their payload.
func Transport(ctx context.Context, o TransportOptions) (out []Transfer, err error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	for _, name := range o.Transports {
		list, err := o.measureTransport(ctx, name)
		out = append(out, list...)
		if err != nil {
			return out, fmt.Errorf("%s: %w", name, err)
		}
	}
	return out, nil
}

// measureTransport measures one transport. It starts a peer on this machine unless o.Connect names one.
func (o TransportOptions) measureTransport(ctx context.Context, name string) (out []Transfer, err error) {
	if o.Connect == "" {
		p, err := startPeer(ctx, name, o.Peer)
		if err != nil {
			return nil, err
		}
		defer p.stop()
		o.Connect, o.Identity = p.addr, p.identity
		if name == config.ModeDPDK {
			o.DPDK = SharedMemory(p.dir, false)
		}
	}
	c, err := o.dial(ctx, name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	for _, kind := range o.Kinds {
		for _, size := range o.Sizes {
			if err := c.check(ctx, size); err != nil {
				return out, err
			}
			for _, depth := range o.Depths {
				t, err := c.measure(ctx, load{kind, size, depth, o.Time})
				if err == nil && o.Baseline {
					t.Baseline, err = c.baseline(ctx, t)
				}
				if err != nil {
					return out, fmt.Errorf("%s of %d bytes, depth %d: %w", kind, size, depth, err)
				}
				t.Transport = name
				out = append(out, t)
				fmt.Fprintln(o.Progress, t)
			}
		}
	}
	return out, nil
}

// A peerClient is the client's end: its connections to one peer.
type peerClient struct {
	*node.Network
	conns []transport.Conn
	addr  transport.Addr
	// software is set if RoCE is implemented by the processes themselves, not by a device or the kernel.
	software bool
	bare     string // device for bare packets
}

func (o TransportOptions) dial(ctx context.Context, name string) (_ *peerClient, err error) {
	// Each call under way has a buffer, whose size is rounded up to a power of two.
	most := int64(slices.Max(o.Sizes)) * int64(slices.Max(o.Depths)) * int64(o.Conns) * 2
	c := &peerClient{addr: node.ParseAddr(o.Connect), software: name == config.ModeRoCE || name == config.ModeDPDK}
	cfg := benchConfig(name, most)
	if host, _, _ := net.SplitHostPort(o.Connect); name == config.ModeRoCE && host == roceServer {
		cfg.Devices = []string{roceClient}
	}
	cfg.DPDK, c.bare = o.DPDK, barePort(o.DPDK)
	if c.Network, err = node.OpenNetwork(cfg, o.Identity, "rfs-bench", warnings); err != nil {
		return nil, err
	}
	for range o.Conns {
		conn, err := c.Transport.Dial(ctx, c.addr)
		if err != nil {
			return nil, errors.Join(err, c.close())
		}
		c.conns = append(c.conns, conn)
	}
	if name == config.ModeDPDK {
		if err := c.waitForPort(ctx); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	return c, nil
}

// waitForPort waits until the connections use the port of DPDK, whose link comes up some time after it was opened.
func (c *peerClient) waitForPort(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	for _, conn := range c.conns {
		for carrier.Of(conn) != "rdma" {
			if !pause.For(ctx, 20*time.Millisecond) {
				return fmt.Errorf("the port of DPDK does not reach the peer: %w", ctx.Err())
			}
		}
	}
	return nil
}

func (c *peerClient) close() error {
	var errs []error
	for _, conn := range c.conns {
		errs = append(errs, conn.Close())
	}
	return errors.Join(append(errs, c.Network.Close())...)
}

// call makes one call; an answer other than OK is an error.
func call(ctx context.Context, c transport.Conn, r request, src, dst transport.Buf) ([]byte, error) {
	rep, err := c.Call(ctx, wire.OpTest, r.header(), src, dst)
	if err == nil && rep.Status != wire.StatusOK {
		err = &transport.StatusError{Op: wire.OpTest, Status: rep.Status, Detail: string(rep.Header)}
	}
	return rep.Header, err
}

// check sends random bytes to the peer and back, and compares them.
func (c *peerClient) check(ctx context.Context, size int) error {
	src, err := c.Arena.Get(ctx, size)
	if err != nil {
		return err
	}
	defer src.Release()
	dst, err := c.Arena.Get(ctx, size)
	if err != nil {
		return err
	}
	defer dst.Release()
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(src.Bytes()) // never fails
	if _, err := call(ctx, c.conns[0], request{kind: askEcho}, src, dst); err != nil {
		return err
	}
	if !bytes.Equal(src.Bytes(), dst.Bytes()) {
		return fmt.Errorf("payload of %d bytes: %w", size, ErrMismatch)
	}
	return nil
}

// load describes the calls of one measurement.
type load struct {
	kind        string
	size, depth int
	time        time.Duration
}

// measure runs l.depth callers on each connection for l.time.
func (c *peerClient) measure(ctx context.Context, l load) (Transfer, error) {
	workers := make([]*caller, 0, l.depth*len(c.conns))
	defer func() {
		for _, w := range workers {
			w.buf.Release()
		}
	}()
	for i := range cap(workers) {
		b, err := c.Arena.Get(ctx, l.size)
		if err != nil {
			return Transfer{}, err
		}
		workers = append(workers, &caller{conn: c.conns[i%len(c.conns)], buf: b, hist: hdrhistogram.New(1, int64(time.Hour), 2)})
	}
	if err := callAll(ctx, workers, l, l.time/10); err != nil { // warm up
		return Transfer{}, err
	}
	t := Transfer{Kind: l.kind, Size: l.size, Depth: l.depth, Conns: len(c.conns), Carrier: carrier.Of(c.conns[0])}
	before, err := c.cpu(ctx, t.Carrier)
	if err != nil {
		return Transfer{}, err
	}
	start, copied := time.Now(), c.Copied()
	if err := callAll(ctx, workers, l, l.time); err != nil {
		return Transfer{}, err
	}
	t.Time = time.Since(start)
	if c.bare == "" { // the shared-memory driver always copies, so the count would say nothing
		t.Copied = c.Copied() - copied
	}
	after, err := c.cpu(ctx, t.Carrier)
	t.CPU = after - before
	all := workers[0].hist
	for _, w := range workers[1:] {
		all.Merge(w.hist)
	}
	t.Calls = all.TotalCount()
	t.P50, t.P99, t.P999 = quantile(all, 50), quantile(all, 99), quantile(all, 99.9)
	return t, err
}

func quantile(h *hdrhistogram.Histogram, q float64) time.Duration {
	return time.Duration(h.ValueAtQuantile(q))
}

// cpu returns the CPU time of both ends so far. With RDMA it is the time of their
// machines, because soft-RoCE works in the kernel, where no process is charged.
func (c *peerClient) cpu(ctx context.Context, by string) (time.Duration, error) {
	r, mine := request{kind: askCPU}, host.ProcessCPU
	if by == "rdma" && !c.software {
		r, mine = request{askMachine, vfs.OS.BootID()}, host.MachineCPU
	}
	hdr, err := call(ctx, c.conns[0], r, nil, nil)
	if err != nil {
		return 0, err
	}
	theirs, err := parseCPU(hdr)
	if err != nil {
		return 0, err
	}
	own, err := mine()
	return own + theirs, err
}

// A caller makes one call after the other.
type caller struct {
	conn transport.Conn
	buf  transport.Buf
	hist *hdrhistogram.Histogram
}

// callAll lets all callers call until the time is over, or one fails.
func callAll(ctx context.Context, workers []*caller, l load, d time.Duration) error {
	end := time.Now().Add(d)
	return parallel.Each(workers, len(workers), func(w *caller) error { return w.run(ctx, l.kind, end) })
}

func (w *caller) run(ctx context.Context, kind string, end time.Time) error {
	w.hist.Reset()
	r := request{kind: asks[kind]}
	hdr, into := r.header(), make([]byte, 0, 64)
	var src, dst transport.Buf
	if kind != Read {
		src = w.buf
	}
	if kind != Write {
		dst = w.buf
	}
	for now := time.Now(); ; {
		rep, err := transport.CallInto(ctx, w.conn, wire.OpTest, hdr, src, dst, into)
		if err != nil {
			return err
		}
		if rep.Status != wire.StatusOK {
			return &transport.StatusError{Op: wire.OpTest, Status: rep.Status, Detail: string(rep.Header)}
		}
		then := time.Now()
		if err := w.hist.RecordValue(int64(then.Sub(now))); err != nil {
			return err
		}
		if now = then; !now.Before(end) {
			return nil
		}
	}
}

func (t Transfer) bytes() int64 {
	if t.Kind == Echo {
		return 2 * t.Calls * int64(t.Size)
	}
	return t.Calls * int64(t.Size)
}

func rate(bytes int64, d time.Duration) float64 { return float64(bytes) / 1e9 / d.Seconds() }

func perGiB(cpu time.Duration, bytes int64) float64 {
	return cpu.Seconds() / float64(bytes) * (1 << 30)
}

func micros(d time.Duration) float64 { return float64(d) / 1e3 }

func (t Transfer) String() string {
	s := fmt.Sprintf("%-5s %-5s %8s x %-4d %7.3f GB/s %9.0f /s %8.1f us %7.3f CPU s/GiB", t.Transport, t.Kind, cli.Bytes(int64(t.Size)), t.Depth,
		rate(t.bytes(), t.Time), float64(t.Calls)/t.Time.Seconds(), micros(t.P50), perGiB(t.CPU, t.bytes()))
	if t.Copied > t.bytes()/2 {
		s += "   payload is copied into packets"
	}
	if b := t.Baseline; b != nil {
		s += "   " + b.compare(t)
	}
	return s
}

// compare formats the baseline's results, and the results of t relative to them.
func (b *Baseline) compare(t Transfer) string {
	if b.Time == 0 {
		return b.Name + " could not measure the processor's clock: the machine is too busy"
	}
	if b.P50 > 0 {
		return fmt.Sprintf("%s: %.1f us, x %.2f", b.Name, micros(b.P50), float64(t.P50)/float64(b.P50))
	}
	return fmt.Sprintf("%s: %.3f GB/s, %.0f%%; %.3f CPU s/GiB, %.0f%%", b.Name, rate(b.Bytes, b.Time), 100*rate(t.bytes(), t.Time)/rate(b.Bytes, b.Time),
		perGiB(b.CPU, b.Bytes), 100*perGiB(b.CPU, b.Bytes)/perGiB(t.CPU, t.bytes()))
}

// TransportTable prints a row for each measurement.
func TransportTable(w io.Writer, list []Transfer) {
	t := harness.NewTable(w, "transport", "carried by", "call", "payload", "calls under way", "GB/s", "calls a second",
		"p50, us", "p99, us", "p99.9, us", "CPU time, s/GiB", "without rfs")
	for _, r := range list {
		row := []any{r.Transport, r.Carrier, r.Kind, cli.Bytes(int64(r.Size)), r.Depth}
		for _, v := range strings.Fields(fmt.Sprintf("%.3f %.0f %.1f %.1f %.1f %.3f", rate(r.bytes(), r.Time), float64(r.Calls)/r.Time.Seconds(),
			micros(r.P50), micros(r.P99), micros(r.P999), perGiB(r.CPU, r.bytes()))) {
			row = append(row, text.AlignRight.Apply(v, 8))
		}
		if r.Baseline != nil {
			row = append(row, r.Baseline.compare(r))
		}
		t.Add(row...)
	}
	t.Print()
}
