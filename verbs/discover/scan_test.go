package discover

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"rfs/verbs"
)

// TestInterfaceOfAVirtualFunction has a virtual function on InfiniBand. The GUID of its node differs from that of its
// port, by which its IPoIB interface is found.
func TestInterfaceOfAVirtualFunction(t *testing.T) {
	ports := []Port{{Device: "mlx5_3", Port: 1, Link: verbs.LinkInfiniBand, GIDs: []GID{{Type: verbs.GIDInfiniBand, Addr: netip.MustParseAddr("fe80::11:22ff:fe33:4455")}}}}
	guid := []byte{0, 0x11, 0x22, 0xff, 0xfe, 0x33, 0x44, 0x55}
	ipoib := func(name string, guid ...byte) net.Interface {
		queuePair, subnet := []byte{0x20, 0, 1, 0x48}, []byte{0xfe, 0x80, 0, 0, 0, 0, 0, 0}
		return net.Interface{Name: name, HardwareAddr: slices.Concat(queuePair, subnet, guid)}
	}
	addNetdevs("mlx5_3", ports, []net.Interface{{Name: "eth0", HardwareAddr: guid[2:]}, ipoib("ib0", 0, 0x11, 0x22, 0xff, 0xfe, 0x33, 0x44, 0x54), ipoib("ib1", guid...)})
	if !slices.Equal(ports[0].Netdevs, []string{"ib1"}) {
		t.Errorf("the interfaces of the port are %v", ports[0].Netdevs)
	}
}
