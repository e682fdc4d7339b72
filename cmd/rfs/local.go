package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/mountapi/control"
	"rfs/mount"
)

const localHelp = `With a readable cluster key, paths are those of the cluster. Without one, or with --local, they are local paths on a mount
of rfs, and the mount shows what your permissions allow. "rfs --help" has the rule for paths.`

// mountPoints lists the mounts that commands query. Tests replace it, so that they do not touch other tests' mounts.
var mountPoints = mount.Mounts

// asksMount reports whether the command should send its requests to a local mount instead of the cluster.
func (o *options) asksMount() bool { return o.local || o.lacksKey() != nil }

// lacksKey returns an error if the user has no key, because the configuration or the key file is missing or
// unreadable. It ignores other problems, and files that a flag names: connecting reports those.
func (o *options) lacksKey() error {
	unreadable := func(path string) bool {
		err := unix.Faccessat(unix.AT_FDCWD, path, unix.R_OK, unix.AT_EACCESS)
		return errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission)
	}
	cfg, err := o.client()
	switch {
	case o.keyFile != "" || len(o.meta) > 0:
		return nil
	case err != nil && o.config == "" && unreadable(o.configPath()):
		return err
	case err == nil && unreadable(cfg.KeyFile):
		_, err = config.ReadKey(cfg.KeyFile)
		return err
	}
	return nil
}

// askMounts calls ask with the mounts of this node, and prints the results even if some paths have failed.
func askMounts[T any](o *options, c *cobra.Command, show func(io.Writer, []T), ask func(*admin.Mounts) ([]T, error)) error {
	var all []T
	err := o.withMounts(c, o.askTimeout(), func(m *admin.Mounts) (err error) {
		all, err = ask(m)
		return err
	})
	if err != nil && len(all) == 0 {
		return err
	}
	return errors.Join(answer(o, c, append([]T{}, all...), nil, show), err)
}

// withMounts runs do with the mounts of this node, and explains the errors of paths that were meant for the cluster.
func (o *options) withMounts(c *cobra.Command, timeout time.Duration, do func(*admin.Mounts) error) error {
	points, err := mountPoints()
	if err != nil {
		return err
	}
	if len(points) == 0 && !o.local {
		return fmt.Errorf("%w (without a key the command asks a mount of rfs, but this node has none)", o.lacksKey())
	}
	err = do(&admin.Mounts{Points: points, Timeout: timeout, Notes: c.ErrOrStderr()})
	if !o.local && (errors.Is(err, control.ErrNotMounted) || errors.Is(err, os.ErrNotExist)) {
		err = fmt.Errorf("%w (paths are local, since you have no readable cluster key; rfs is mounted on %s)", err, cli.Name(points[0]))
	}
	return err
}
