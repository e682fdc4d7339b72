package dpdk

import (
	"net/netip"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"rfs/cgo/dpdk"
	"rfs/internal/host/hosttest"
	"rfs/verbs/roce"
	"rfs/verbs/roce/udp"
	"rfs/verbs/verbstest"
)

// inside is set in the process that has a network of its own.
const inside = "RFS_TEST_NETWORK"

// both has the port of DPDK and the sockets of the kernel.
type both struct {
	port    *Carriers
	sockets udp.Carriers
}

func (b both) Names() ([]string, error) {
	names, _ := b.port.Names()
	more, err := b.sockets.Names()
	return append(names, more...), err
}

func (b both) Open(name string) (roce.Carrier, error) {
	if _, err := netip.ParseAddr(name); err == nil {
		return b.sockets.Open(name)
	}
	return b.port.Open(name)
}

// TestKernel connects a port to the kernel's network. The kernel finds it and gets answers to its pings, and queue
// pairs between the port and an ordinary socket move data.
func TestKernel(t *testing.T) {
	if !dpdk.Built || hosttest.Admin() != nil {
		t.Skip("takes DPDK, and root for a network of its own")
	}
	if os.Getenv(inside) == "" {
		for _, family := range []string{"4", "6"} {
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestKernel$/^(Transfers|Immediate|ManyReads|RemoteAccessChecked)$", "-test.v")
			cmd.Env = append(os.Environ(), inside+"="+family)
			cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("IPv%s: %v\n%s", family, err, out)
			}
		}
		return
	}
	run := func(name string, args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s %v: %v\n%s", name, args, err, out)
		}
	}
	kernel, port := "10.9.0.1", "10.9.0.2/24"
	run("ip", "link", "add", "kernel0", "mtu", "9000", "type", "veth", "peer", "name", "port0", "mtu", "9000")
	if os.Getenv(inside) == "6" {
		kernel, port = "fd09::1", "fd09::2/64"
		run("ip", "addr", "add", kernel+"/64", "dev", "kernel0", "nodad")
	} else {
		run("ip", "addr", "add", kernel+"/24", "dev", "kernel0")
	}
	// A virtual link carries messages that the kernel has not divided into packets. A real one does not.
	run("ip", "link", "set", "kernel0", "gso_max_segs", "1", "up")
	run("ip", "link", "set", "port0", "up")

	c, err := Open(Config{NoHuge: true, Memory: 64 << 20, Ports: []Port{{Device: "net_af_packet0,iface=port0",
		Addr: netip.MustParsePrefix(port), Core: -1}}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	if err := c.WaitLinks(t.Context()); err != nil {
		t.Fatal(err)
	}
	addr := netip.MustParsePrefix(port).Addr().String()
	run("ping", "-c", "3", "-i", "0.2", "-s", "1400", addr)
	p := both{c, udp.Carriers{Addrs: []netip.Addr{netip.MustParseAddr(kernel)}}}
	verbstest.Run(t, verbstest.Env{Provider: roce.New(p), Devices: [2]string{"net_af_packet0", kernel}, Rounds: 100, Unlocked: true, Allocates: true})
}
