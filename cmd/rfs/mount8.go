package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/mountd"
	"rfs/internal/cli"
	"rfs/internal/handover"
	"rfs/mount"
)

// newMountHelper returns the command that mount(8) calls: mount.rfs SOURCE DIR [-sfnv] [-o options].
func newMountHelper() *cobra.Command {
	var lists []string
	var fake, sloppy, noMtab, verbose bool
	c := &cobra.Command{
		Use:     "mount.rfs SOURCE DIR [-sfnv] [-o OPTIONS]",
		Short:   "The helper of mount(8): mount -t rfs SOURCE DIR",
		Long:    "Mount the file system that SOURCE names on DIR, and return once it is mounted.\n\n" + mountHelp,
		Example: "  mount -t rfs /etc/rfs/client.toml /scratch",
		Args:    cli.Args(cobra.ExactArgs(2)),
		RunE: func(c *cobra.Command, args []string) error {
			o, err := sourceOptions(args[0])
			if err != nil {
				return err
			}
			opts := strings.Join(append(mountd.WithheldOptions(args[1]), lists...), ",")
			mo, err := mount.ParseOptions(mount.DefaultOptions(true), opts, sloppy)
			if err != nil {
				return cli.Usage("%w", err)
			}
			if _, err := mountd.CheckSnapshot(&mo); err != nil || fake {
				return err
			}
			if mo.Remount {
				return reload(c, args[1], opts, sloppy)
			}
			if sloppy {
				opts += ",x-rfs-sloppy"
			}
			// "mount -a" skips an entry of fstab if /proc/mounts shows its source and directory.
			return mountd.MountInBackground(c.Context(), append(mountFlags(o), "-o", opts, "--source", args[0]), args[1], 0)
		},
	}
	c.Flags().StringArrayVarP(&lists, "options", "o", nil, "mount `OPTIONS`, separated by commas")
	c.Flags().BoolVarP(&fake, "fake", "f", false, "check the options, but do not mount")
	c.Flags().BoolVarP(&sloppy, "sloppy", "s", false, "ignore unknown options")
	c.Flags().BoolVarP(&noMtab, "no-mtab", "n", false, "accepted for mount(8); has no effect")
	c.Flags().BoolVarP(&verbose, "verbose", "v", false, "accepted for mount(8); has no effect")
	return c
}

// reload remounts, which is how systemd reloads a mount. If the mount runs another program than this one, and takes
// upgrades, this program takes it over.
func reload(c *cobra.Command, dir, opts string, sloppy bool) error {
	program, err := os.Executable()
	if err := errors.Join(err, mount.Remount(dir, opts, sloppy)); err != nil {
		return err
	}
	done, err := mountd.Upgrade(c.Context(), dir, handover.Upgrade{Program: program, IfOther: true}, c.ErrOrStderr())
	if mountd.ShowUpgraded(c.OutOrStdout(), done); errors.Is(err, mountd.ErrNoUpgrade) || errors.Is(err, handover.ErrNoSecret) {
		fmt.Fprintf(c.ErrOrStderr(), "rfs: %s is remounted, but keeps its program: %v\n", dir, err)
		return nil
	}
	return err
}

// sourceOptions returns the options for a mount source: a configuration file, a list of metadata replicas, or "rfs".
func sourceOptions(source string) (*options, error) {
	switch {
	case source == "rfs" || source == "none":
		return &options{}, nil
	case filepath.IsAbs(source):
		return &options{config: source}, nil
	case strings.Contains(source, ":"):
		return &options{meta: strings.Split(source, ",")}, nil
	}
	return nil, cli.Usage(`mount source %q: want the path of a client.toml, metadata replicas like "meta1:7440,meta2:7440", or "rfs"`, source)
}
