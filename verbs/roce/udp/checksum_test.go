package udp_test

import (
	"errors"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/verbs"
	"rfs/verbs/roce"
	"rfs/verbs/roce/udp"
)

// Soft-RoCE and adapters send no UDP checksum, also over IPv6: the ICRC does its job.
func TestPacketsWithoutChecksumArrive(t *testing.T) {
	c, err := udp.Carriers{}.Open("::1")
	if errors.Is(err, verbs.ErrNoDevice) || errors.Is(err, unix.EADDRINUSE) {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
	came, ended := make(chan string, 2), make(chan error)
	go func() {
		ended <- c.Receive(func(burst []roce.Datagram) {
			for _, d := range burst {
				came <- string(d.Bytes)
			}
		})
	}()
	defer func() { _ = c.Close(); <-ended }()
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Close(fd) }()
	send := func(text string, noCheck int) error {
		return errors.Join(unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_TX, noCheck),
			unix.Sendto(fd, []byte(text), 0, &unix.SockaddrInet6{Port: roce.Port, Addr: netip.IPv6Loopback().As16()}))
	}
	if err := errors.Join(send("without", 1), send("with", 0)); err != nil {
		t.Fatal(err)
	}
	if got := <-came; got != "without" {
		t.Errorf("the packet %s a checksum came first", got)
	}
}
