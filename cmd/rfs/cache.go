package main

import (
	"errors"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
)

func newCache(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:   "cache",
		Short: "Fill, show and empty the cache of a mount on the node's disk",
		Long: `A mount with the options cache_dir and cache_size keeps what programs read on a local disk, and reads it from there
for as long as the file stays the same. These commands ask the mounts of this node. They take local paths, and need no key.`,
		Example: "  rfs mount -o cache_dir=/local/nvme,cache_size=500G /scratch\n  rfs cache warm /scratch/imagenet\n  rfs cache status",
	}
	c.AddCommand(newCacheWarm(o), &cobra.Command{
		Use:   "status [PATH...]",
		Short: "Show how full the caches are, and how much they have served",
		Long: `Show the cache of each mount of this node, or of the mounts that have these paths. "hit" and "missed" are the bytes that
reads have found there, or not, since the mount began. A line below the table says why a cache is not in use.`,
		Example: "  rfs cache status\n  rfs cache status --json /scratch",
		RunE: func(c *cobra.Command, paths []string) error {
			o.local = true
			return askMounts(o, c, admin.ShowCaches, func(m *admin.Mounts) ([]admin.CacheStatus, error) { return m.Caches(c.Context(), paths) })
		},
	}, &cobra.Command{
		Use:   "drop [PATH...]",
		Short: "Empty the caches",
		Long: `Empty the whole cache of each mount of this node, or of the mounts that have these paths. Only root and the user of the
mount may. A cache never serves old bytes, so the command is only for the space, and for copies that must not stay on the node.`,
		Example: "  rfs cache drop /scratch",
		RunE: func(c *cobra.Command, paths []string) error {
			o.local = true
			return askMounts(o, c, admin.ShowDropped, func(m *admin.Mounts) ([]admin.CacheStatus, error) { return m.DropCaches(c.Context(), paths) })
		},
	})
	return c
}

func newCacheWarm(o *options) *cobra.Command {
	var jobs int
	var quiet bool
	c := &cobra.Command{
		Use:   "warm PATH...",
		Short: "Read files into the cache before a program needs them",
		Long: `Read the files at and below each path into the cache of its mount, if you may read them. A full cache gives up what was
not used for the longest time. Of more than nine tenths of the cache's size, the first files are taken.

The command follows symbolic links within the file system, and names what it leaves out. It fails if bytes are missing: they do not
fit, their file is being written, a link leads to nothing, or the cache has a problem.`,
		Example: "  rfs cache warm /scratch/imagenet\n  srun --ntasks-per-node 1 rfs cache warm --quiet /scratch/model.safetensors",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, paths []string) error {
			if err := checkJobs(jobs); err != nil {
				return err
			}
			o.local = true
			return o.withMounts(c, o.timeout, func(m *admin.Mounts) error {
				p := admin.NewProgress(c.ErrOrStderr(), "files", quiet || o.json)
				r, err := m.Warm(c.Context(), paths, jobs, p)
				if p.End(err); err != nil && r == (admin.Warmed{}) {
					return err
				}
				return errors.Join(answer(o, c, r, nil, admin.ShowWarmed), err)
			})
		},
	}
	c.Flags().BoolVarP(&quiet, "quiet", "q", false, "show no progress")
	c.Flags().IntVarP(&jobs, "jobs", "j", 8, "number of files, or parts of large ones, to read at once")
	return c
}
