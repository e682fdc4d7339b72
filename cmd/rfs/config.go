package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/pelletier/go-toml/v2"
	"github.com/spf13/cobra"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
)

func newConfig(o *options) *cobra.Command {
	c := &cobra.Command{Use: "config", Short: "Show, check and write the client's configuration", Example: "  rfs config init > /etc/rfs/client.toml"}
	c.AddCommand(&cobra.Command{
		Use: "init", Short: "Print a commented configuration with every key and its default",
		Example: "  rfs config init > /etc/rfs/client.toml", Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := io.WriteString(c.OutOrStdout(), config.ClientTOML)
			return err
		},
	}, &cobra.Command{
		Use: "check [FILE]", Short: "Print all errors of a configuration", Args: cli.Args(cobra.MaximumNArgs(1)),
		Long: `Check a configuration file, and the cluster key and certificates that it names. The command prints all
errors at once, one on each line, and then exits with 2. If the cluster answers, the command also checks that
transport.arena is large enough for the cluster's pools.`,
		Example: "  rfs config check /etc/rfs/client.toml",
		RunE: func(c *cobra.Command, args []string) error {
			flags := *o
			if len(args) > 0 {
				flags.config = args[0]
			}
			cfg, err := flags.client()
			if errors.Is(err, config.ErrUnread) {
				return err
			}
			if ferr := errors.Join(config.CheckFiles(cfg.KeyFile, cfg.Transport, ""), node.CheckBuild(cfg.Transport)); err != nil || ferr != nil {
				return cli.Usage("%w", errors.Join(err, ferr))
			}
			if err := cfg.Transport.CheckKeyMode(); err != nil {
				fmt.Fprintln(c.ErrOrStderr(), "warning:", err)
			}
			ctx, cancel := context.WithTimeout(c.Context(), 2*time.Second)
			defer cancel()
			if err := node.CheckArena(ctx, cfg, false); errors.Is(err, rfs.ErrUnavailable) {
				fmt.Fprintln(c.ErrOrStderr(), "the cluster does not answer: transport.arena was not compared with the needs of its pools")
			} else if err != nil {
				return cli.Usage("%w", err)
			}
			fmt.Fprintln(c.OutOrStdout(), "ok")
			return nil
		},
	}, &cobra.Command{
		Use: "show", Short: "Print the configuration in force", Args: cli.Args(cobra.NoArgs), Example: "  rfs config show",
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := o.client()
			return answer(o, c, cfg, err, func(w io.Writer, cfg config.Client) {
				if b, err := toml.Marshal(cfg); err == nil {
					if cfg.Transport.ArenaGrows { // setting the size in a file would keep the arena from growing
						b = bytes.Replace(b, []byte("\narena = "), []byte("\n# It grows, since no file sets it.\n#arena = "), 1)
					}
					_, _ = w.Write(b)
				}
			})
		},
	})
	return c
}
