package roce

import (
	"bytes"
	"encoding/hex"
	"errors"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"rfs/cgo/ibverbs"
	"rfs/verbs"
)

// TestAdapterPacket reads a congestion notification as a ConnectX-4 Lx sent it. The identification of its IPv4 packet
// was 0x718c, which a UDP socket does not show.
func TestAdapterPacket(t *testing.T) {
	b, err := hex.DecodeString("8100ffff4000011800000000" + "00000000000000000000000000000000" + "82fd002a")
	if err != nil {
		t.Fatal(err)
	}
	d := Datagram{From: netip.MustParseAddrPort("10.0.17.1:0"), Bytes: b}
	to := netip.MustParseAddr("10.0.18.1")
	in := Flow{To: netip.AddrPortFrom(to, Port)}
	if !in.intact(&d) {
		t.Error("its ICRC is right")
	}
	var h header
	if p, ok := h.parse(b); !ok || h.op != congestion || h.qpn != 0x118 || len(p) != 0 {
		t.Errorf("%+v %x %v", h, p, ok)
	}
	var head [maxHeader]byte
	h.encode(&head, 16)
	head[1] = 0 // the adapter leaves out that it is migrated
	p := Packet{Head: head[:bthSize], Payload: b[bthSize : len(b)-icrcSize]}
	if tail := (&Flow{From: d.From, To: in.To}).Seal(&p, 0x718c); !bytes.Equal(append(append(p.Head, p.Payload...), tail...), b) {
		t.Errorf("%x %x", p.Head, tail)
	}
	for i := range b {
		b[i] ^= 1
		if i != 4 && in.intact(&d) { // switches may change the byte 4
			t.Errorf("a flipped bit in byte %d is not noticed", i)
		}
		b[i] ^= 1
	}
}

func TestHeaders(t *testing.T) {
	for op := range opcode(len(traitsOf)) {
		want := header{op: op, traits: traitsOf[op], ack: true, qpn: 0x123456, psn: 0xfffffe}
		if want.traits&hasRETH != 0 {
			want.addr, want.key, want.length = 0x1122334455667788, 0x99aabbcc, 0x01020304
		}
		if want.traits&hasAETH != 0 {
			want.syndrome, want.msn = nakAccess, 0x654321
		}
		if want.traits&hasImm != 0 {
			want.imm = 0xdeadbeef
		}
		for n := range 5 {
			payload := []byte("abcd")[:n]
			var b [maxHeader]byte
			p := Packet{Head: b[:want.encode(&b, n)], Payload: payload}
			for _, to := range []string{"10.0.0.2:4791", "[2001:db8::2]:4791"} {
				to := netip.MustParseAddrPort(to)
				flow := Flow{From: to, To: to}
				tail := flow.Seal(&p, 0)
				all := append(append(bytes.Clone(p.Head), payload...), tail...)
				var got header
				rest, ok := got.parse(all)
				if !ok || got != want || !bytes.Equal(rest, payload) || len(all) != p.Len() || !flow.intact(&Datagram{From: to, Bytes: all}) {
					t.Errorf("%d with %d bytes: %+v %q %v", op, n, got, rest, ok)
				}
				if copied := flow.Append(make([]byte, 0, p.Len()), &p, 0); !bytes.Equal(copied, all) {
					t.Errorf("%d with %d bytes: copied as %x, want %x", op, n, copied, all)
				}
			}
		}
	}
}

func TestAhead(t *testing.T) {
	for _, x := range []struct {
		a, b uint32
		want int
	}{{5, 3, 2}, {3, 5, -2}, {1, psnMask, 2}, {psnMask, 1, -2}, {1<<23 - 1, 0, 1<<23 - 1}} {
		if got := ahead(x.a, x.b); got != x.want {
			t.Errorf("%#x is %d ahead of %#x, want %d", x.a, got, x.b, x.want)
		}
	}
}

// nowhere is a carrier whose packets are lost.
type nowhere struct{}

func (nowhere) Addr() netip.Addr                 { return netip.MustParseAddr("10.0.0.1") }
func (nowhere) Interface() int                   { return 0 }
func (nowhere) Loops() bool                      { return false }
func (nowhere) MTU() int                         { return 1500 }
func (nowhere) Window() int                      { return 1 << 20 }
func (nowhere) Send(netip.Addr, uint8, []Packet) {}
func (nowhere) Receive(func([]Datagram)) error   { return verbs.ErrClosed }
func (nowhere) Close() error                     { return nil }
func (nowhere) Names() ([]string, error)         { return []string{"nowhere"}, nil }
func (n nowhere) Open(string) (Carrier, error)   { return n, nil }

// TestOwnAddress connects a queue pair to the address of its own port, whose packets never come back: so a link goes
// to TCP at once.
func TestOwnAddress(t *testing.T) {
	q, _ := connected(t, make([]byte, 4096), 31)
	q.state = verbs.QPInit
	a := verbs.QPAttr{State: uint32(verbs.QPRTR), Global: true, DGID: verbs.GIDOf(nowhere{}.Addr()), PathMTU: 1}
	if err := q.Modify(&a, ^uint32(0)); !errors.Is(err, syscall.EINVAL) {
		t.Error(err)
	}
	a.DGID = verbs.GIDOf(nowhere{}.Addr().Next())
	if err := q.Modify(&a, ^uint32(0)); err != nil {
		t.Error(err)
	}
}

// TestWhatAPacketMayTouch sends WRITEs to a queue pair: from a stranger, from the peer, late ones, and one with a
// wrong key.
func TestWhatAPacketMayTouch(t *testing.T) {
	mem := make([]byte, 4096)
	q, region := connected(t, mem, 31)
	peer, stats := netip.MustParseAddrPort("10.0.0.2:4791"), &q.pd.h.stats
	first := q.in.expected
	packet := func(from netip.AddrPort, psn, key uint32, payload string) (*Flow, *Datagram) {
		h := header{op: writeOnly, qpn: q.num, psn: psn, addr: region.SGE(2000, 4).Addr, key: key, length: 4}
		p := Packet{Payload: []byte(payload)}
		p.Head = p.head[:h.encode(&p.head, 4)]
		flow := &Flow{From: from, To: netip.AddrPortFrom(nowhere{}.Addr(), Port)}
		tail := flow.Seal(&p, 0)
		return flow, &Datagram{From: from, Bytes: slices.Concat(p.Head, p.Payload, tail)}
	}
	for _, x := range []struct {
		name      string
		from      netip.AddrPort
		psn, key  uint32
		payload   string
		want      string
		state     verbs.QPState
		strange   int64
		duplicate int64
	}{
		{"a stranger", netip.MustParseAddrPort("10.0.0.3:4791"), first, region.RKey(), "evil", "\x00\x00\x00\x00", verbs.QPRTS, 1, 0},
		{"the peer", peer, first, region.RKey(), "good", "good", verbs.QPRTS, 1, 0},
		{"a late packet", peer, first, region.RKey(), "late", "good", verbs.QPRTS, 1, 1},
		{"a wrong key", peer, first + 1, region.RKey() + 1, "evil", "good", verbs.QPError, 1, 1},
	} {
		flow, d := packet(x.from, x.psn, x.key, x.payload)
		q.pd.h.input(nil, flow, d).endBurst()
		if got := string(mem[2000:2004]); got != x.want || q.state != x.state || stats.strange.Load() != x.strange || stats.duplicate.Load() != x.duplicate {
			t.Errorf("after %s: %q, state %v, %d strange, %d duplicate", x.name, got, q.state, stats.strange.Load(), stats.duplicate.Load())
		}
	}
	flow, d := packet(netip.MustParseAddrPort("10.0.0.3:4791"), first, region.RKey(), "evil")
	if n := testing.AllocsPerRun(100, func() { q.pd.h.input(nil, flow, d).endBurst() }); n != 0 {
		t.Errorf("a stranger's packet costs %v allocations", n)
	}
}

// FuzzPackets gives a connected queue pair any packets, with right ICRCs. They must not reach memory outside of the
// region. Each packet of the input has its length before it.
func FuzzPackets(f *testing.F) {
	f.Add([]byte("\x10\x04\x40\xff\xff\x00\x00\x00\x00\x80\x00\x00\x00abcd"))
	f.Add([]byte("\x1c\x0a\x40\xff\xff\x00\x00\x00\x00\x80\x00\x00\x00\x00\x00\x00\x00\x00\x00\x10\x00\x00\x00\x00\x01\x00\x00\x10\x00"))
	f.Add([]byte("\x1c\x0c\x40\xff\xff\x00\x00\x00\x00\x80\x00\x00\x00\x00\x00\x00\x00\x00\x00\x10\x00\x00\x00\x00\x01\x00\x00\x10\x00"))
	f.Add([]byte("\x10\x11\x40\xff\xff\x00\x00\x00\x00\x00\x00\x00\x05\x1f\x00\x00\x01\x10\x10\x40\xff\xff\x00\x00\x00\x00\x00\x00\x00\x06\x1f\x00\x00\x01"))
	mem, err := unix.Mmap(-1, 0, 3<<12, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		clear(mem)
		q, region := connected(t, mem[1<<12:2<<12], 31)
		for len(input) > 0 {
			n := min(int(input[0])&^3, (len(input)-1)&^3)
			packet := bytes.Clone(input[1 : 1+n])
			input = input[1+n:]
			if n < bthSize {
				continue
			}
			// The number of the queue pair, and the key and address of its region, are those that a peer knows.
			packet[5], packet[6], packet[7] = byte(q.num>>16), byte(q.num>>8), byte(q.num)
			if n >= bthSize+16 && packet[0]&0x1f >= byte(writeFirst) && packet[0]&0x1f <= byte(readRequest) {
				addr := region.SGE(0, 0).Addr + uint64(packet[19])<<4 - 8
				for i := range 8 {
					packet[12+i] = byte(addr >> (56 - 8*i))
				}
				for i := range 4 {
					packet[20+i] = byte(region.RKey() >> (24 - 8*i))
				}
			}
			from := netip.MustParseAddrPort("10.0.0.2:4791")
			p := Packet{Head: packet}
			flow := Flow{From: from, To: netip.AddrPortFrom(nowhere{}.Addr(), Port)}
			tail := flow.Seal(&p, 0)
			if l := q.pd.h.input(nil, &flow, &Datagram{From: from, Bytes: append(packet, tail...)}); l != nil {
				l.endBurst()
			}
		}
		if bytes.Count(mem[:1<<12], []byte{0}) != 1<<12 || bytes.Count(mem[2<<12:], []byte{0}) != 1<<12 {
			t.Error("memory outside of the region was written")
		}
	})
}

// TestSilentPeer connects a queue pair to nobody. It must fail after the time that its settings allow, however often
// it sends again meanwhile.
func TestSilentPeer(t *testing.T) {
	mem := make([]byte, 1<<12)
	synctest.Test(t, func(t *testing.T) {
		const timeout = 4096 * time.Nanosecond << 14
		start := time.Now()
		q, _ := connected(t, mem, 14)
		wc := make([]verbs.WC, 1)
		for n := 0; n == 0; {
			time.Sleep(timeout / 8)
			n, _ = q.send.Poll(wc)
		}
		if took := time.Since(start) / timeout; wc[0].Status != uint32(verbs.StatusRetryExc) || took < 8 || took > 9 {
			t.Errorf("status %v after %d timeouts", verbs.Status(wc[0].Status), took)
		}
	})
}

// mortal opens carriers that fail when they get an error.
type mortal struct {
	nowhere
	errs chan error
}

func (m mortal) Receive(func([]Datagram)) error { return <-m.errs }
func (m mortal) Close() error                   { m.errs <- verbs.ErrClosed; return nil }
func (m *mortal) Open(string) (Carrier, error) {
	m.errs = make(chan error, 2)
	return *m, nil
}

// TestOpenAfterFailure opens a device again whose carrier has failed, while the old one is still in use.
func TestOpenAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &mortal{}
		p := New(m)
		old, err := p.Open("nowhere")
		if err != nil {
			t.Fatal(err)
		}
		m.errs <- errors.New("the link is down")
		synctest.Wait()
		again, err := p.Open("nowhere")
		if err != nil || again.(*handle).device == old.(*handle).device {
			t.Fatal("the second use has the dead carrier of the first", err)
		}
		if err := old.Close(); err != nil || p.devices["nowhere"] != again.(*handle).device {
			t.Error("the end of the old device ends the new one", err)
		}
		if err := again.Close(); err != nil || len(p.devices) != 0 {
			t.Error(p.devices, err)
		}
	})
}

// connected returns a connected queue pair with requests under way and receives posted, and its region. timeout is the
// code of its timer.
func connected(t *testing.T, mem []byte, timeout uint8) (*qpair, *verbs.MR) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	p := New(nowhere{})
	c, err := verbs.Open(p, "nowhere")
	check(err)
	pd, err := c.AllocPD()
	check(err)
	all := verbs.LocalWrite | verbs.RemoteRead | verbs.RemoteWrite
	mr, err := pd.RegMR(mem, all)
	check(err)
	cq, err := c.CreateCQ(32)
	check(err)
	t.Cleanup(func() { check(c.Close()) })
	t.Cleanup(func() { check(pd.Close()) })
	t.Cleanup(func() { check(mr.Close()) })
	t.Cleanup(func() { check(cq.Close()) })
	qp, err := pd.CreateQP(verbs.QPConfig{Send: cq, Recv: cq, SendWR: 16, RecvWR: 16})
	check(err)
	t.Cleanup(func() { check(qp.Close()) })
	check(qp.Init(1, all))
	x := &verbs.Connection{Port: 1, PathMTU: 1, RemoteQPN: 99, Global: true, RemoteGID: verbs.GIDOf(netip.MustParseAddr("10.0.0.2")), HopLimit: 64,
		Timers: verbs.Timers{Timeout: timeout, RetryCount: 7, MinRNRTimer: 1, RNRRetry: 6}, MaxReads: 16, MaxReadsServed: 16}
	check(qp.ReadyToReceive(x))
	check(qp.ReadyToSend(x))
	for i := range 4 {
		_, err = qp.PostRecv([]verbs.RecvWR{{ID: uint64(i), NumSGE: 1}}, []verbs.SGE{mr.SGE(i*300, 300)})
		check(err)
		_, err = qp.PostSend([]verbs.SendWR{{Opcode: ibverbs.WRWrite, NumSGE: 1}, {Opcode: ibverbs.WRRead, NumSGE: 1}}, []verbs.SGE{mr.SGE(0, 600), mr.SGE(3000, 600)})
		check(err)
	}
	return p.devices["nowhere"].qps[qp.Num()], mr
}

// TestPartsOfARead asks for a READ in large parts, and after a loss in smaller ones that end where parts ended before:
// the peer answers no others.
func TestPartsOfARead(t *testing.T) {
	const mtu = 256
	mem := make([]byte, 1<<20)
	synctest.Test(t, func(t *testing.T) {
		q, mr := connected(t, mem, 14)
		q.lock()
		defer q.unlock()
		o := &q.out
		for o.head != o.tail {
			q.moveTo(o.oldest().end)
		}
		o.window.size = 2 << 20 / mtu
		list := []verbs.SGE{mr.SGE(0, len(mem))}
		if err := o.post(&verbs.SendWR{Opcode: verbs.OpRead, NumSGE: 1, RemoteAddr: mr.Addr(0), RKey: mr.RKey()}, list, mtu); err != nil {
			t.Fatal(err)
		}
		parts := func() (ends []int) {
			q.transmit()
			for _, psn := range o.asked {
				ends = append(ends, ahead(psn, o.oldest().first)*mtu>>10)
			}
			return ends
		}
		if got := parts(); !slices.Equal(got, []int{256, 512, 768, 1024}) {
			t.Errorf("the parts end after %d KiB", got)
		}
		q.moveTo(o.oldest().first + 600<<10/mtu)
		q.rewind()
		if got := parts(); !slices.Equal(got, []int{640, 704, 768, 832, 896, 960, 1024}) {
			t.Errorf("after a loss the parts end after %d KiB", got)
		}
	})
}
