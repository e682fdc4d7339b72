package bench

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs/cgo/dpdk"
	"rfs/internal/config"
	"rfs/transport"
	"rfs/transport/arena"
)

// Bare packets are as long as those of rfs: the RoCE headers, followed by 4096 bytes of payload. A shorter packet ends
// the measurement.
const (
	barePayload    = 4096
	bareHeaders    = 58
	bareSize       = bareHeaders + barePayload
	bareBufferSize = 4464 // the same as on a port of rfs
	bareBurst      = 64
	barePieces     = 32 // number of 1 MiB payload buffers; together they are as large as the CPU caches
)

// barePort returns a second shared-memory device for bare packets, or "" if d does not use a shared-memory port.
func barePort(d *config.DPDK) string {
	if d == nil || !strings.HasPrefix(d.Devices[0], sharedPort) {
		return ""
	}
	return "net_memif1,id=1" + strings.TrimPrefix(d.Devices[0], sharedPort)
}

// packets measures the throughput of the shared-memory driver without RoCE. One end copies payload into packets and
// the other end copies it out, in the direction of t.
func (c *peerClient) packets(ctx context.Context, t Transfer) (*Baseline, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*t.Time+30*time.Second)
	defer cancel()
	served := make(chan error, 1)
	go func() {
		_, err := call(ctx, c.conns[0], request{askPackets, t.Kind}, nil, nil)
		served <- err
		if err != nil {
			cancel()
		}
	}()
	b := &Baseline{Name: "packets"}
	err := onPacketPort(ctx, c.Arena, c.bare, func(p *packetPort) error {
		err := c.measurePackets(ctx, t, p, b)
		// The driver may crash if a port is closed while the other end polls it: so the server ends first.
		return errors.Join(err, p.end(ctx), <-served)
	})
	if err != nil {
		select {
		case why := <-served: // the server could not begin
			return nil, errors.Join(why, err)
		default:
		}
	}
	return b, err
}

func (c *peerClient) measurePackets(ctx context.Context, t Transfer, p *packetPort, b *Baseline) error {
	move := p.send
	if t.Kind == Read {
		move = p.receive
	}
	for end := time.Now().Add(t.Time / 10); time.Now().Before(end); { // warm up
		move()
	}
	before, err := c.cpu(ctx, t.Carrier)
	if err != nil {
		return err
	}
	for start := time.Now(); b.Time < t.Time; b.Time = time.Since(start) {
		b.Bytes += barePayload * int64(move())
	}
	after, err := c.cpu(ctx, t.Carrier)
	b.CPU = after - before
	return err
}

// servePackets runs the server side of peerClient.packets until the client ends the measurement.
func (p *peer) servePackets(ctx context.Context, kind string) error {
	return onPacketPort(ctx, p.mem, p.bare, func(b *packetPort) error {
		for !b.ended && ctx.Err() == nil {
			for i := 0; i < 100 && kind == Read; i++ {
				b.send()
			}
			b.receive()
		}
		return ctx.Err()
	})
}

// packetPort is a port without RoCE.
type packetPort struct {
	dev    dpdk.Port
	tx     *dpdk.Pool
	burst  []*dpdk.Mbuf
	mem    [barePieces]transport.Buf
	at     int  // offset in mem of the next packet's payload
	ended  bool // the other end has ended the measurement
	serves bool
}

// onPacketPort opens a port, and calls f once it is connected. DPDK must already be initialized.
func onPacketPort(ctx context.Context, mem *arena.Arena, device string, f func(*packetPort) error) error {
	if device == "" {
		return errors.New("the server has no port of shared memory")
	}
	p := &packetPort{burst: dpdk.NewBurst(bareBurst), serves: strings.Contains(device, "role=server")}
	for i := range p.mem {
		b, err := mem.Get(ctx, 1<<20)
		if err != nil {
			return err
		}
		defer b.Release()
		p.mem[i] = b
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		pinBare(p.serves)
		if dpdk.RegisterThread() == nil {
			defer dpdk.UnregisterThread()
		}
		done <- p.open(ctx, device, f)
	}()
	if err := <-done; err != nil {
		return fmt.Errorf("bare packets: %w", err)
	}
	return nil
}

// pinBare pins the two ends to different processors. Both poll without sleeping, so the kernel would take long to
// separate them.
func pinBare(last bool) {
	var all, one unix.CPUSet
	if unix.SchedGetaffinity(0, &all) != nil {
		return
	}
	cpu := 0
	for seen := 0; seen < all.Count() && (last || seen == 0); cpu++ {
		if all.IsSet(cpu) {
			seen++
		}
	}
	one.Set(cpu - 1)
	_ = unix.SchedSetaffinity(0, &one) // on failure, the two ends share a CPU for a while
}

func (p *packetPort) open(ctx context.Context, device string, f func(*packetPort) error) (err error) {
	if err := dpdk.Probe(device); err != nil {
		return err
	}
	name, _, _ := strings.Cut(device, ",")
	if p.dev, err = dpdk.PortByName(name); err != nil {
		return err
	}
	rx, err := dpdk.NewPool("rx"+name, 4095, 256, bareBufferSize, -1)
	if err != nil {
		return errors.Join(err, p.dev.Remove())
	}
	defer rx.Close()
	if p.tx, err = dpdk.NewPool("tx"+name, 2047, 256, bareBufferSize, -1); err != nil {
		return errors.Join(err, p.dev.Remove())
	}
	defer p.tx.Close()
	defer func() { err = errors.Join(err, p.dev.Remove()) }()
	if err := errors.Join(p.dev.Configure(1500, false), p.dev.SetupQueues(1024, 1024, rx)); err != nil {
		return err
	}
	if err := p.connect(ctx); err != nil {
		return err
	}
	return errors.Join(f(p), p.dev.Stop())
}

// connect restarts the port until it is connected. A client port tries to connect only when it starts, and the server
// may not be listening yet. A server port is never stopped for a retry: the client may just have connected, and would
// then send into memory that its driver is unmapping.
func (p *packetPort) connect(ctx context.Context) (err error) {
	for ctx.Err() == nil {
		err = p.dev.Start()
		for i := 0; i < 100 || p.serves && err == nil && ctx.Err() == nil; i++ {
			if up, _, _ := p.dev.Link(); err == nil && up {
				return nil
			}
			time.Sleep(time.Millisecond)
		}
		if err == nil {
			err = p.dev.Stop()
		}
	}
	return errors.Join(ctx.Err(), err)
}

// send sends a burst, and returns how many of its packets the port has taken.
func (p *packetPort) send() int {
	if !p.tx.Get(p.burst) {
		return 0
	}
	for _, m := range p.burst {
		copy(m.Room()[bareHeaders:], p.next())
		m.SetLen(bareSize)
	}
	n := p.dev.Send(p.burst, time.Millisecond)
	dpdk.Free(p.burst[n:])
	return n
}

// receive receives up to a burst, and returns the number of packets.
func (p *packetPort) receive() int {
	n := p.dev.Receive(p.burst, 0)
	if n < bareBurst/2 { // let packets accumulate, because the driver is slower with small bursts
		for start := time.Now(); time.Since(start) < 10*time.Microsecond; {
		}
	}
	for _, m := range p.burst[:n] {
		if m.Len() < bareSize {
			p.ended = true
			continue
		}
		copy(p.next(), m.Data()[bareHeaders:])
	}
	dpdk.Free(p.burst[:n])
	return n
}

// next returns the memory for the payload of the next packet.
func (p *packetPort) next() []byte {
	b := p.mem[p.at>>20].Bytes()[p.at&(1<<20-1):][:barePayload]
	p.at = (p.at + barePayload) % (barePieces << 20)
	return b
}

// end tells the other end that the measurement is over.
func (p *packetPort) end(ctx context.Context) error {
	for m := p.burst[:1]; ctx.Err() == nil; {
		p.receive() // the other end may wait for room
		if !p.tx.Get(m) {
			continue
		}
		m[0].SetLen(1)
		if p.dev.Send(m, 0) == 1 {
			return nil
		}
		dpdk.Free(m)
	}
	return ctx.Err()
}
