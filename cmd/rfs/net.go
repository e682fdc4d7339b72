package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/verbs/discover"
)

func newNet(o *options) *cobra.Command {
	var mode string
	c := &cobra.Command{Use: "net", Short: "Show RDMA devices, and the route to a peer", Example: "  rfs net devices\n  rfs net route node7"}
	c.PersistentFlags().StringVar(&mode, "mode", "", "show what this `MODE` of transport.mode can use (default: the configuration's mode, or auto)")
	c.AddCommand(&cobra.Command{
		Use: "devices", Short: "List the ports of the RDMA devices with their GIDs", Args: cli.Args(cobra.NoArgs),
		Long: `List the ports of the RDMA devices with their GIDs. With the mode "roce" rfs needs no device: then the list has the addresses of this
machine at which it can speak RoCE. If the configuration has ports of DPDK, the list has those as they are configured: the process that
uses a port logs whether its link is up.`,
		Example: "  rfs net devices\n  rfs net devices --mode roce\n  rfs net devices --json",
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := o.transport(mode)
			if err != nil {
				return err
			}
			ports, note, err := admin.RDMAPorts(&cfg)
			return answer(o, c, ports, err, func(w io.Writer, ports []discover.Port) {
				if note != "" {
					fmt.Fprintln(w, note)
					return
				}
				admin.ShowPorts(w, ports)
			})
		},
	}, &cobra.Command{
		Use: "route PEER", Short: "Show the device and GID that reach a peer, and why others do not", Args: cli.Args(cobra.ExactArgs(1)),
		Long:    `Show the device and GID that reach a peer, and why others do not: the device of the network route, or each of transport.devices.`,
		Example: "  rfs net route 10.0.0.2\n  rfs net route node7 --json",
		RunE: func(c *cobra.Command, args []string) error {
			r, err := admin.FindRoute(c.Context(), args[0], func() (config.Transport, error) { return o.transport(mode) })
			return answer(o, c, r, err, func(w io.Writer, r admin.Route) { r.Show(w) })
		},
	})
	return c
}

// transport returns the transport settings for mode. If mode is empty, it uses the mode of the configuration file, if
// there is one.
func (o *options) transport(mode string) (cfg config.Transport, err error) {
	cfg.GIDIndex = -1
	if c, err := o.client(); err == nil && (mode == "" || mode == c.Transport.Mode) {
		cfg = c.Transport
	}
	switch mode {
	case "":
	case config.ModeAuto, config.ModeRDMA, config.ModeRoCE:
		cfg.Mode = mode
	default:
		return cfg, cli.Usage("--mode %q: want auto, rdma or roce", mode)
	}
	return cfg, nil
}
