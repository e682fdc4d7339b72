package command

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"rfs/bench"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/config"
)

func newTransport() *cobra.Command {
	o := bench.TransportOptions{Progress: os.Stderr}
	var sizes []string
	var listen, key, file string
	c := &cobra.Command{
		Use:   "transport",
		Short: "Measure calls over TCP, Unix sockets and RDMA, beside perftest or a bare stream",
		Long: `Make calls to a server as clients of rfs do, and show GB/s, calls a second, latencies and the CPU time of both
ends. The server pulls the payload of the call (--kind write), pushes payload to the client (read), or does both (echo).

The command starts the server as a process on this machine. To measure between two machines, run the command with
--listen on one, and pass its address to --connect on the other. Both need the same key file.

With --transport dpdk rfs speaks RoCE over ports of DPDK. Between two machines, --config names the file with the machine's ports.
Without it both processes run on one machine, perhaps in different network namespaces, and share memory.

With --baseline the command repeats each measurement without rfs. On RDMA it runs perftest on the same device, waiting
for events: ib_read_bw (write), ib_write_bw (read) or ib_send_lat (echo). On ports of DPDK that share memory it copies the same payload into
bare packets and out of them. Beside the others it measures a bare stream.

The CPU time is that of both processes. With an RDMA device it is that of the whole machine, because soft-RoCE works in the
kernel, where no process is charged. Run nothing else on the machine then.`,
		Example: `  rfs-bench transport
  rfs-bench transport --transport rdma,tcp --size 1MiB --depth 32 --baseline
  rfs-bench transport --listen 10.0.0.2:7500            # on one machine
  rfs-bench transport --connect 10.0.0.2:7500 --json    # on another`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if listen != "" || o.Connect != "" {
				if o.Identity, err = config.ReadKey(key); err != nil {
					return err
				}
			}
			if file != "" {
				cfg, err := config.LoadClient(file)
				if err != nil {
					return cli.Usage("%w", err)
				}
				o.DPDK = cfg.Transport.DPDK
			} else if slices.Contains(o.Transports, config.ModeDPDK) && (listen != "" || o.Connect != "") {
				o.DPDK = bench.SharedMemory(filepath.Dir(key), listen != "")
			}
			if listen != "" {
				return serveTransport(c, o, listen)
			}
			for _, s := range sizes {
				n, err := config.ParseSize(s)
				if err != nil {
					return cli.Usage("--size: %w", err)
				}
				o.Sizes = append(o.Sizes, int(n.Bytes))
			}
			exe, err := os.Executable()
			if err != nil {
				return err
			}
			o.Peer = []string{exe, "transport"}
			r, err := bench.Transport(c.Context(), o)
			return report(c, r, err, bench.TransportTable)
		},
	}
	f := c.Flags()
	f.StringSliceVar(&o.Transports, "transport", []string{"tcp", "unix"}, "transports to measure: `LIST` of tcp, unix, rdma, roce, dpdk, auto")
	f.StringSliceVar(&o.Kinds, "kind", []string{bench.Write, bench.Read, bench.Echo}, "kinds of calls: `LIST` of write, read, echo")
	f.StringSliceVar(&sizes, "size", []string{"64B", "4KiB", "64KiB", "1MiB"}, "`LIST` of payload sizes, up to 4MiB")
	f.IntSliceVar(&o.Depths, "depth", []int{1, 32}, "`LIST` of numbers of calls under way on each connection")
	f.IntVar(&o.Conns, "conns", 1, "number of connections")
	f.Var(when.Span(&o.Time, time.Second), "time", "duration of each measurement")
	f.BoolVar(&o.Baseline, "baseline", false, "repeat each measurement with perftest, bare packets or a bare stream")
	f.StringVar(&o.Connect, "connect", "", "`ADDRESS` of a server on another machine")
	f.StringVar(&listen, "listen", "", "serve on `ADDRESS` until interrupted")
	f.StringVar(&key, "key-file", "/etc/rfs/cluster.key", "cluster key `FILE` for --listen and --connect")
	f.StringVar(&file, "config", "", "client.toml `FILE` with the ports of DPDK, for --listen and --connect")
	return c
}

// serveTransport serves until it is interrupted. A server that another command started
// also ends with that command.
func serveTransport(c *cobra.Command, o bench.TransportOptions, listen string) error {
	ctx, stop := context.WithCancel(c.Context())
	defer stop()
	if in, err := os.Stdin.Stat(); err == nil && in.Mode()&os.ModeNamedPipe != 0 {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			stop()
		}()
	}
	return o.Serve(ctx, listen, func(addr string) { fmt.Fprintln(c.OutOrStdout(), addr) })
}
