package harness

import (
	"context"
	"fmt"
	"log/slog"
	"net"

	"rfs/internal/config"
	"rfs/node"
	"rfs/verbs/sim"
)

// A DataNetwork connects the clients in this process with the last of the Daemons, on loopback.
type DataNetwork struct {
	// Mode is the transport mode of both. With "auto" that daemon runs in this process, and the adapters are simulated.
	Mode                   string
	ClientPort, ServerPort *config.DPDK // for the mode "dpdk"

	adapters *sim.Fabric
	embedded *node.Daemon
}

// dataNetwork returns the DataNetwork of daemon i, or nil.
func (d *daemons) dataNetwork(i int) *DataNetwork {
	if i < len(d.Targets)-1 {
		return nil
	}
	return d.Data
}

// daemonLines returns the end of rfsd.toml, from within the section [transport].
func (n *DataNetwork) daemonLines(address string) string {
	switch p := n.ServerPort; n.Mode {
	case config.ModeRoCE:
		host, _, _ := net.SplitHostPort(address)
		return fmt.Sprintf("devices = [%q]", host)
	case config.ModeDPDK:
		return fmt.Sprintf("[dpdk]\ndevices = %q\naddress = %q\nmtu = %d\nmemory = \"%dB\"\nno_huge = %t",
			p.Devices, p.Address, p.MTU, p.Memory.Bytes, p.NoHuge)
	}
	return ""
}

// join puts a client on the network.
func (n *DataNetwork) join(t *config.Transport) {
	switch t.Mode, t.DPDK = n.Mode, n.ClientPort; n.Mode {
	case config.ModeRoCE:
		t.Devices = []string{"127.0.0.1"}
	case config.ModeAuto:
		t.Devices, t.Verbs = []string{"sim0"}, n.adapters
	}
}

// embed starts the daemon of a configuration file in this process.
func (n *DataNetwork) embed(file string) error {
	cfg, err := config.LoadDaemon(file)
	if err != nil {
		return err
	}
	n.adapters = sim.Pair()
	cfg.Transport.Devices, cfg.Transport.Verbs = []string{"sim1"}, n.adapters
	d, err := node.Start(context.Background(), cfg, slog.New(slog.DiscardHandler))
	if err == nil {
		n.embedded = d
	}
	return err
}

// stop stops the daemon in this process, if there is one.
func (n *DataNetwork) stop() error {
	if n == nil || n.embedded == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), startLimit)
	defer cancel()
	d := n.embedded
	n.embedded = nil
	return d.Stop(ctx)
}

// Links counts the links of the first mount, and says why one uses TCP.
func (c *Cluster) Links() (rdma, tcp int64, whyTCP string) { return c.clients[0].Conn.Links() }
