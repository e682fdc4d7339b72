package udp

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/verbs"
	"rfs/verbs/roce"
)

// message is struct mmsghdr.
type message struct {
	unix.Msghdr
	n uint32
	_ uint32
}

// name holds an IPv4 or IPv6 socket address.
type name [unix.SizeofSockaddrInet6]byte

func (n *name) set(a netip.AddrPort) uint32 {
	if a.Addr().Is4() {
		*(*unix.RawSockaddrInet4)(unsafe.Pointer(n)) = unix.RawSockaddrInet4{Family: unix.AF_INET, Addr: a.Addr().As4()}
		binary.BigEndian.PutUint16(n[2:], a.Port())
		return unix.SizeofSockaddrInet4
	}
	*(*unix.RawSockaddrInet6)(unsafe.Pointer(n)) = unix.RawSockaddrInet6{Family: unix.AF_INET6, Addr: a.Addr().As16()}
	binary.BigEndian.PutUint16(n[2:], a.Port())
	return unix.SizeofSockaddrInet6
}

func (n *name) get() netip.AddrPort {
	port := binary.BigEndian.Uint16(n[2:])
	if binary.NativeEndian.Uint16(n[:]) == unix.AF_INET {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(n[4:8])), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(n[8:24])).Unmap(), port)
}

const (
	maxPackets  = 64    // packets in a burst; UDP segmentation splits a message into at most this many
	maxMessage  = 65000 // bytes in a message before segmentation
	controlSize = 64
)

// control is the ancillary data of a message that was received.
type control [controlSize / 8]uint64

// option is one element of the ancillary data of a message to be sent: its traffic class, or the length of its
// packets.
type option struct {
	unix.Cmsghdr
	value [8]byte
}

// sender holds a burst in the form that sendmmsg(2) takes.
type sender struct {
	messages [maxPackets]message
	pieces   [3 * maxPackets]unix.Iovec
	options  [maxPackets][2]option
	counts   [maxPackets]int // packets of each message
	to       name
	flow     roce.Flow
	from, n  int
	err      error
	write    func(fd uintptr) bool // the method value of send, stored so that Send does not allocate it
}

var senders = sync.Pool{New: func() any {
	s := new(sender)
	s.write = s.send
	return s
}}

func (s *socket) Send(to netip.Addr, class uint8, packets []roce.Packet) {
	b := senders.Get().(*sender)
	defer senders.Put(b)
	for some := range slices.Chunk(packets, maxPackets) {
		b.fill(netip.AddrPortFrom(s.addr, roce.Port), netip.AddrPortFrom(to, roce.Port), class, some, s.whole.Load())
		// A failed send counts as packet loss. But if the kernel or the device lacks UDP segmentation, every send
		// would fail, so stop using it.
		if s.raw.Write(b.write) == nil && b.counts[min(b.from, maxPackets-1)] > 1 && (errors.Is(b.err, unix.EIO) || errors.Is(b.err, unix.EINVAL)) {
			s.whole.Store(true)
		}
		clear(b.pieces[:3*len(some)])
	}
}

// fill groups packets into messages for UDP segmentation. A message is a run of packets of equal length, optionally
// followed by a shorter one.
func (b *sender) fill(from, to netip.AddrPort, class uint8, packets []roce.Packet, whole bool) {
	b.from, b.n, b.err = 0, 0, nil
	size := b.to.set(to)
	if b.flow.From != from || b.flow.To != to {
		b.flow = roce.Flow{From: from, To: to}
	}
	at := 0
	for i := 0; i < len(packets); {
		first, total := packets[i].Len(), 0
		m := &b.messages[b.n]
		begin, count := at, 0
		for i < len(packets) && total+packets[i].Len() <= maxMessage {
			p := &packets[i]
			n := p.Len()
			if count > 0 && (whole || n > first) {
				break
			}
			tail := b.flow.Seal(p, uint16(count))
			b.pieces[at] = piece(p.Head)
			at++
			if len(p.Payload) > 0 {
				b.pieces[at] = piece(p.Payload)
				at++
			}
			b.pieces[at] = piece(tail)
			at++
			total += n
			i++
			if count++; n < first {
				break
			}
		}
		*m = message{Msghdr: unix.Msghdr{Name: &b.to[0], Namelen: size, Iov: &b.pieces[begin], Iovlen: uint64(at - begin)}}
		o := &b.options[b.n]
		o[0] = option{Cmsghdr: unix.Cmsghdr{Len: uint64(unix.CmsgLen(4)), Level: unix.IPPROTO_IP, Type: unix.IP_TOS}}
		if !to.Addr().Is4() {
			o[0].Level, o[0].Type = unix.IPPROTO_IPV6, unix.IPV6_TCLASS
		}
		binary.NativeEndian.PutUint32(o[0].value[:], uint32(class))
		m.Control, m.Controllen = (*byte)(unsafe.Pointer(o)), uint64(unsafe.Sizeof(o[0]))
		if count > 1 {
			o[1] = option{Cmsghdr: unix.Cmsghdr{Len: uint64(unix.CmsgLen(2)), Level: unix.IPPROTO_UDP, Type: unix.UDP_SEGMENT}}
			binary.NativeEndian.PutUint16(o[1].value[:], uint16(first))
			m.Controllen = uint64(unsafe.Sizeof(*o))
		}
		b.counts[b.n] = count
		b.n++
	}
}

func piece(b []byte) unix.Iovec { return unix.Iovec{Base: unsafe.SliceData(b), Len: uint64(len(b))} }

// send sends the messages, and blocks while the socket is full.
func (b *sender) send(fd uintptr) bool {
	for b.from < b.n {
		n, _, errno := unix.Syscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&b.messages[b.from])), uintptr(b.n-b.from), 0, 0, 0)
		switch errno {
		case 0:
			b.from += int(n)
		case unix.EINTR:
		default:
			b.err = errno
			return true
		}
	}
	return true
}

const (
	messagesAtOnce = 16
	messageSize    = 1 << 16
)

// receiver holds the buffers for recvmmsg(2), and the packets of its last call.
type receiver struct {
	s        *socket
	messages [messagesAtOnce]message
	pieces   [messagesAtOnce]unix.Iovec
	controls [messagesAtOnce]control
	names    [messagesAtOnce]name
	buffer   [messagesAtOnce][messageSize]byte
	n        int
	err      error
	burst    []roce.Datagram
}

func (s *socket) Receive(f func([]roce.Datagram)) error {
	r := &receiver{s: s}
	read := r.read
	for {
		if s.raw.Read(read) != nil || s.closed.Load() {
			return verbs.ErrClosed
		}
		if r.err != nil {
			return r.err
		}
		r.burst = r.burst[:0]
		for i := range r.messages[:r.n] {
			r.split(i)
		}
		f(r.burst)
	}
}

// read waits for one message, and also receives those that are queued behind it.
func (r *receiver) read(fd uintptr) bool {
	for i := range r.messages {
		r.pieces[i] = piece(r.buffer[i][:])
		r.messages[i] = message{Msghdr: unix.Msghdr{Name: &r.names[i][0], Namelen: uint32(len(r.names[i])), Iov: &r.pieces[i], Iovlen: 1,
			Control: (*byte)(unsafe.Pointer(&r.controls[i])), Controllen: controlSize}}
	}
	for {
		n, _, errno := unix.Syscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&r.messages[0])), messagesAtOnce, unix.MSG_WAITFORONE, 0, 0)
		r.n, r.err = int(n), nil
		switch errno {
		case 0:
			return true
		// These report a signal, or the loss of an earlier packet. Try again.
		case unix.EINTR, syscall.ECONNREFUSED, syscall.EHOSTUNREACH, syscall.ENETUNREACH:
		default:
			r.n, r.err = 0, errno
			return true
		}
	}
}

// split adds the packets of a message to the burst.
func (r *receiver) split(i int) {
	m := &r.messages[i]
	b := r.buffer[i][:m.n]
	size, congested := len(b), false
	c := (*[controlSize]byte)(unsafe.Pointer(&r.controls[i]))[:min(m.Controllen, controlSize)]
	for len(c) >= unix.SizeofCmsghdr {
		h := (*unix.Cmsghdr)(unsafe.Pointer(&c[0]))
		if h.Len < unix.SizeofCmsghdr || h.Len > uint64(len(c)) {
			break
		}
		data := c[unix.SizeofCmsghdr:h.Len]
		switch {
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			size = int(binary.NativeEndian.Uint32(data))
		case (h.Level == unix.IPPROTO_IP && h.Type == unix.IP_TOS || h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_TCLASS) && len(data) >= 1:
			congested = data[0]&3 == 3
		}
		c = c[min((h.Len+7)&^7, uint64(len(c))):]
	}
	from := r.names[i].get()
	for len(b) > 0 {
		n := min(max(size, 1), len(b))
		r.burst = append(r.burst, roce.Datagram{From: from, Bytes: b[:n:n], Congested: congested})
		b = b[n:]
	}
}
