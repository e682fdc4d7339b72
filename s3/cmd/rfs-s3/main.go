// Rfs-s3 is the S3 gateway of an rfs cluster. It also makes and revokes the keys of its users.
package main

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	os.Exit(cli.Execute(ctx, newRoot()))
}

// options has the flags of all commands.
type options struct {
	config  string
	timeout time.Duration
	json    bool
}

func newRoot() *cobra.Command {
	o := new(options)
	root := &cobra.Command{
		Use:   "rfs-s3",
		Short: "Serve the files of an rfs cluster by S3",
		Long: `rfs-s3 serves the directories of an rfs cluster as buckets, and their files as objects. A key stands for a user,
and allows what that user may do on a mount. All commands need a client configuration with a member's cluster key.

` + cli.ExitHelp,
		Example: `  rfs-s3 serve --listen :7070 --tls-cert /etc/rfs/s3.crt --tls-key /etc/rfs/s3.key
  rfs-s3 key create --user ada`,
	}
	f := root.PersistentFlags()
	f.StringVar(&o.config, "config", "", "client configuration `FILE` (default $RFS_CONFIG, else "+config.ClientPath+")")
	f.Var(when.Span(&o.timeout, 30*time.Second), "timeout", "give up, or answer 503, when the cluster has not answered for `TIME`")
	f.BoolVar(&o.json, "json", false, "print JSON")
	root.AddCommand(newServe(o), newKey(o), cli.ManCommand("8"), &cobra.Command{
		Use: "version", Short: "Show the version", Example: "  rfs-s3 version", Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			return cli.ShowVersion(c.OutOrStdout(), "rfs-s3", false, o.json, nil)
		},
	})
	return root
}

// connect connects to the cluster, with --timeout on all calls. Only a serving gateway opens the DPDK ports.
func (o *options) connect(log *slog.Logger, serves bool) (*node.Cluster, error) {
	cfg, err := config.LoadClient(cmp.Or(o.config, os.Getenv("RFS_CONFIG"), config.ClientPath))
	if err != nil {
		return nil, cli.Usage("%w", err)
	}
	if o.timeout <= 0 {
		return nil, cli.Usage("--timeout %v: want a time above 0", &o.timeout)
	}
	if cfg.Soft, cfg.Timeout.Duration = true, o.timeout; !serves {
		cfg.Transport.DPDK = nil
	}
	return node.Connect(cfg, log)
}
