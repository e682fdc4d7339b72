package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/cmd/internal/doctor"
	"rfs/internal/cli"
	"rfs/node/health"
)

func newDoctor(o *options) *cobra.Command {
	var bundle string
	c := &cobra.Command{
		Use: "doctor", Short: "Check this node, and write a bundle for a bug report",
		Long: `Check what a mount on this node needs, and whether those that are there answer: FUSE, the configuration, the keys, RDMA ports and locked memory, the metadata replicas,
clocks, versions, the link to each node, and MTUs. Each finding comes with its remedy. The command exits with 1 if one is critical.
It also says whether the cluster's targets read through io_uring, and if not, why.
Run it as the user that mounts, and in the same limits: in a job, if jobs mount.

The bundle is a .tar.gz with the checks, the cluster's status and the facts behind them. It has no key and no bytes of files.
It does have the names of hosts, the mounts of rfs on this node, and the jobs and paths that problems name.`,
		Example: "  rfs doctor\n  srun -N 32 --label rfs doctor | grep -v ': ok'\n  rfs doctor --bundle rfs-doctor.tar.gz",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(c.Context(), cmp.Or(o.timeout, admin.AskTimeout))
			defer cancel()
			cfg, err := o.client()
			mounts, _ := mountPoints() // the other checks work without the mount points
			facts := doctor.Examine(ctx, mounts, cfg, err, o.logger())
			checks := facts.Checks()
			if err = answer(o, c, checks, c.Context().Err(), doctor.Show); err == nil && bundle != "" {
				if err = facts.Bundle(bundle); err == nil {
					fmt.Fprintln(c.ErrOrStderr(), "rfs: the bundle is", bundle)
				}
			}
			if err == nil && slices.ContainsFunc(checks, func(x doctor.Check) bool { return x.Severity == health.Critical }) {
				return errors.New("doctor: a finding is critical")
			}
			return err
		},
	}
	c.Flags().StringVar(&bundle, "bundle", "", "write a bundle for a bug report to the new `FILE`")
	return c
}
