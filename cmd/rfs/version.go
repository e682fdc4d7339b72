package main

import (
	"github.com/spf13/cobra"

	"rfs/erasure"
	"rfs/internal/cli"
	"rfs/node"
)

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Show the version; with --verbose also build and processor features",
		Example: "  rfs version --verbose\n  rfs version --json",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			verbose, _ := c.Flags().GetBool("verbose")
			asJSON, _ := c.Flags().GetBool("json")
			return cli.ShowVersion(c.OutOrStdout(), "rfs", verbose, asJSON, map[string]string{"erasure": erasure.SIMD(), "transports": node.Transports()})
		},
	}
}
