package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/placement"
)

func newPool(o *options) *cobra.Command {
	c := &cobra.Command{Use: "pool", Short: "List and create pools", Example: "  rfs pool ls\n  rfs pool create default ec:4+2"}
	c.AddCommand(newPoolCreate(o), &cobra.Command{
		Use: "ls", Short: "List the pools", Example: "  rfs pool ls --json", Args: cli.Args(cobra.NoArgs),
		RunE: o.withMap(func(c *cobra.Command, m *placement.Map) error {
			ps := admin.PoolsOf(m)
			return o.print(c.OutOrStdout(), ps, func(w io.Writer) { admin.ShowPools(w, ps) })
		}),
	})
	return c
}

func newPoolCreate(o *options) *cobra.Command {
	var unit, cell string
	var slots int
	c := &cobra.Command{
		Use:   "create NAME SCHEME",
		Short: "Create a pool with the scheme ec:K+M or replica:N",
		Long: `Create a pool over all targets that are up. The scheme protects its files:

    ec:K+M      K data shards and M parity shards for each stripe; any M targets may be lost
    replica:N   N copies; all targets but one may be lost

The pool needs a target for each shard or copy. To survive the loss of a whole failure domain,
such as a host, it needs as many domains, too. The scheme, --unit, --cell and --slots can never
be changed.`,
		Example: "  rfs pool create default ec:4+2\n  rfs pool create small replica:3 --slots 64",
		Args:    cli.Args(cobra.ExactArgs(2)),
		RunE: func(c *cobra.Command, args []string) error {
			spec, err := admin.PoolSpec(args[0], args[1], slots, unit, cell)
			if err != nil {
				return err
			}
			cluster, ctx, done, err := o.connect(c.Context())
			if err != nil {
				return err
			}
			defer done()
			id, err := cluster.Meta.CreatePool(ctx, spec)
			if err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "pool %s (%d) is %v\n", spec.Name, id, spec.Scheme)
			return nil
		},
	}
	c.Flags().IntVar(&slots, "slots", 0, "number of slots; a cluster that will grow needs more (default 16 for each target, at least 64)")
	c.Flags().StringVar(&unit, "unit", "1MiB", "`SIZE` of a shard")
	c.Flags().StringVar(&cell, "cell", "128KiB", "`SIZE` of a cell: the bytes that go to one shard before the next shard is used")
	return c
}
