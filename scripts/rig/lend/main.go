// Lend lets the programs of perftest reach memory of this process over RoCE v2 in software:
//
//	lend 10.0.1.2                            # here
//	ib_write_bw --size 65536 10.0.1.2        # on a host with an RDMA device
//
// It serves one client at a time on perftest's port. In perftest's handshake both sides send the same kinds of
// messages, so lend echoes each one, except that it sends its own queue pair and memory address. After each client,
// lend prints the number of changed bytes in the memory, and the packet counts.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"rfs/verbs"
	"rfs/verbs/roce"
	"rfs/verbs/roce/udp"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: lend ADDRESS")
		os.Exit(2)
	}
	fmt.Fprintln(os.Stderr, "lend:", serve(os.Args[1]))
	os.Exit(1)
}

const (
	perftestPort = "18515"
	size         = 4 << 20
	access       = verbs.LocalWrite | verbs.RemoteRead | verbs.RemoteWrite
)

// serve serves clients until something fails.
func serve(address string) error {
	addr, err := netip.ParseAddr(address)
	if err != nil {
		return err
	}
	p := roce.New(udp.Carriers{Addrs: []netip.Addr{addr}})
	dev, err := verbs.Open(p, address)
	if err != nil {
		return err
	}
	pd, err := dev.AllocPD()
	if err != nil {
		return err
	}
	mem, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return err
	}
	mr, err := pd.RegMR(mem, access)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", net.JoinHostPort(address, perftestPort))
	if err != nil {
		return err
	}
	fmt.Println("ready")
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		clear(mem)
		before := p.Stats(address)
		if err := lend(conn, dev, pd, mr, addr); err != nil {
			return err
		}
		changed := len(mem) - bytes.Count(mem, []byte{0})
		after := p.Stats(address)
		fmt.Printf("changed %d bytes, received %d packets, sent %d\n", changed, after.Received-before.Received, after.Sent-before.Sent)
	}
}

// keys is the format of the message in which each side announces its queue pair and memory. The message holds the LID,
// outstanding READs, queue pair number, PSN, remote key and address, followed by the GID and shared receive queue.
const (
	keys       = "%04x:%04x:%06x:%06x:%08x:%016x:"
	keysLength = 108
)

// lend serves one client until it disconnects.
func lend(conn net.Conn, dev *verbs.Context, pd *verbs.PD, mr *verbs.MR, own netip.Addr) (err error) {
	defer conn.Close()
	cq, err := dev.CreateCQ(16)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cq.Close()) }()
	qp, err := pd.CreateQP(verbs.QPConfig{Send: cq, Recv: cq, SendWR: 1, RecvWR: 1})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, qp.Close()) }()
	if err := qp.Init(1, access); err != nil {
		return err
	}
	mtu, connected, b := verbs.MTU(0), false, make([]byte, 256)
	for {
		n, err := conn.Read(b)
		if err != nil {
			return nil // the client has ended
		}
		answer := b[:n]
		switch n {
		case 2: // the client's MTU, as a number in text
			mtu = verbs.MTU(b[0] - '0')
		case keysLength:
			if !connected {
				if err := connect(qp, b[:n], mtu); err != nil {
					return err
				}
				connected = true
			}
			text := fmt.Sprintf(keys, 0, 16, qp.Num(), 0, mr.RKey(), mr.Addr(0))
			for _, x := range own.As16() {
				text += fmt.Sprintf("%02x:", x)
			}
			answer = make([]byte, keysLength)
			copy(answer, text+"00000000:")
		}
		if _, err := conn.Write(answer); err != nil {
			return nil
		}
	}
}

// connect connects qp to the client's queue pair, which the message describes.
func connect(qp *verbs.QP, message []byte, mtu verbs.MTU) error {
	var lid, reads, number, psn, key uint32
	var addr uint64
	if _, err := fmt.Sscanf(string(message), keys, &lid, &reads, &number, &psn, &key, &addr); err != nil {
		return fmt.Errorf("message %q: %w", message, err)
	}
	var gid [16]byte
	rest := message[len(fmt.Sprintf(keys, 0, 0, 0, 0, 0, 0)):]
	for i := range gid {
		if _, err := fmt.Sscanf(string(rest[3*i:3*i+2]), "%x", &gid[i]); err != nil {
			return fmt.Errorf("GID in %q: %w", message, err)
		}
	}
	x := &verbs.Connection{Port: 1, PathMTU: mtu, RemoteQPN: number, RemotePSN: psn, Global: true, RemoteGID: verbs.GID(gid), HopLimit: 64,
		Timers: verbs.DefaultTimers, MaxReads: 16, MaxReadsServed: 16}
	return errors.Join(qp.ReadyToReceive(x), qp.ReadyToSend(x))
}
