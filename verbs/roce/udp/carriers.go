package udp

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/verbs"
	"rfs/verbs/roce"
)

// Carriers opens carriers on the addresses of this machine. It implements roce.Carriers.
type Carriers struct {
	// Addrs are the addresses to use. Default: the global ones of all interfaces that are up.
	Addrs []netip.Addr
}

// Names implements roce.Carriers. The name of a device is its address.
func (c Carriers) Names() ([]string, error) {
	addrs := c.Addrs
	if addrs == nil {
		all, err := net.InterfaceAddrs()
		if err != nil {
			return nil, fmt.Errorf("udp: list the addresses: %w", err)
		}
		for _, a := range all {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().Unmap().IsGlobalUnicast() {
				addrs = append(addrs, p.Addr().Unmap())
			}
		}
	}
	var names []string
	for _, a := range addrs {
		names = append(names, a.String())
	}
	return names, nil
}

const (
	wantedBuffer = 8 << 20 // requested size of each socket buffer
	maxWindow    = 1 << 20
)

// Open implements roce.Carriers.
func (c Carriers) Open(name string) (roce.Carrier, error) {
	s, err := newSocket(name)
	if err != nil {
		return nil, err
	}
	err = s.listen()
	if errors.Is(err, syscall.EADDRINUSE) {
		err = fmt.Errorf("port %d of %v belongs to another process or to soft-RoCE, and only one can speak RoCE there: %w", roce.Port, s.addr, err)
	}
	if err != nil {
		return nil, fmt.Errorf("udp: %w", err)
	}
	return s, nil
}

// socket implements roce.Carrier.
type socket struct {
	addr       netip.Addr
	index, mtu int // of its interface
	window     int
	file       *os.File
	raw        syscall.RawConn
	closed     atomic.Bool
	whole      atomic.Bool // UDP segmentation does not work, so each message holds a single packet
}

func (s *socket) Addr() netip.Addr { return s.addr }
func (s *socket) Interface() int   { return s.index }
func (s *socket) Loops() bool      { return true }
func (s *socket) MTU() int         { return s.mtu }
func (s *socket) Window() int      { return s.window }

func (s *socket) Close() error {
	s.closed.Store(true)
	// Shutdown returns an error because the socket is not connected, but it still wakes Receive.
	_ = s.raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RD) })
	return s.file.Close()
}

// listen opens the socket in blocking mode. Go's netpoller would wake a thread for each message, even while Receive is
// busy.
func (s *socket) listen() error {
	family, at := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: roce.Port, Addr: s.addr.As16()})
	if s.addr.Is4() {
		family, at = unix.AF_INET, &unix.SockaddrInet4{Port: roce.Port, Addr: s.addr.As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	s.file = os.NewFile(uintptr(fd), "udp")
	s.raw, err = s.file.SyscallConn()
	if err = errors.Join(err, s.setOptions(fd), os.NewSyscallError("bind", unix.Bind(fd, at))); err != nil {
		return errors.Join(err, s.file.Close())
	}
	return nil
}

// newSocket returns the socket of a device, which is not open yet.
func newSocket(name string) (*socket, error) {
	addr, err := netip.ParseAddr(name)
	if err != nil {
		return nil, fmt.Errorf("%w %q: the name of a device is its address", verbs.ErrNoDevice, name)
	}
	ifs, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("udp: list the interfaces: %w", err)
	}
	for _, i := range ifs {
		addrs, err := i.Addrs()
		if err != nil {
			continue // the interface is gone
		}
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			// All of 127.0.0.0/8 belongs to the loopback interface.
			if err == nil && (p.Addr().Unmap() == addr || addr.IsLoopback() && p.Contains(addr)) {
				return &socket{addr: addr, index: i.Index, mtu: i.MTU}, nil
			}
		}
	}
	return nil, fmt.Errorf("%w: no interface has the address %v", verbs.ErrNoDevice, addr)
}

// setOptions sets the socket options. UDP_GRO and ECN reporting are optional, since older kernels lack them.
func (s *socket) setOptions(fd int) error {
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, wantedBuffer) != nil { // needs CAP_NET_ADMIN
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, wantedBuffer)
	}
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, wantedBuffer) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, wantedBuffer)
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1)
	// The kernel charges each packet to the buffer together with its overhead, which can double its length.
	got, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF)
	s.window = min(got/4, maxWindow)
	if s.addr.Is4() {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTOS, 1)
		// The ICRC covers the IPv4 identification field, so that field must be predictable. It is 0 if the socket is
		// not connected and fragmentation is forbidden.
		return errors.Join(err, unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO))
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVTCLASS, 1)
	// Soft-RoCE and adapters send no UDP checksum, and IPv6 drops such packets by default.
	err = errors.Join(err, unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_RX, 1))
	return errors.Join(err, unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO))
}
