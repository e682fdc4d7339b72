package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/client/resume"
	"rfs/cmd/internal/admin"
	"rfs/cmd/internal/mountd"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/tree/access"
)

const locationHelp = `A path is local, and needs no key. NAME:/path is in the cluster whose client configuration is NAME.toml, in $RFS_CLUSTERS, else in
~/.config/rfs/clusters or /etc/rfs/clusters. :/path is in the cluster of --config. These need the cluster's key, and no mount.`

// locate converts arguments into locations, and connects to the clusters that they name. Call end to disconnect.
func (o *options) locate(c *cobra.Command, args []string) (all []access.Location, end func() error, _ error) {
	clusters, ends := map[string]*access.Cluster{}, []func() error(nil)
	end = func() (err error) {
		for _, end := range ends {
			err = errors.Join(err, end())
		}
		return err
	}
	for _, arg := range args {
		name, path, found := strings.Cut(arg, ":")
		var err error
		switch _, missing := os.Lstat(arg); {
		case arg == "":
			err = cli.Usage("a path is empty")
		case !found || strings.Contains(name, "/") || !strings.HasPrefix(path, "/") && (missing == nil || o.local):
			all = append(all, access.Location{Path: arg})
			continue
		case !strings.HasPrefix(path, "/"):
			err = cli.Usage("%s: a path in a cluster begins with a slash, as in %s:/proj. For a local one write ./%[1]s", cli.Name(arg), cli.Name(name))
		case clusters[name] == nil:
			var end func() error
			if clusters[name], end, err = o.openCluster(c, name); err == nil {
				ends = append(ends, end)
			}
		}
		if err != nil {
			return nil, nil, errors.Join(err, end())
		}
		all = append(all, access.Location{Cluster: clusters[name], Path: path})
	}
	return all, end, nil
}

// openCluster opens a session that survives a broken connection. Whenever it has to wait for the cluster, it prints
// the reason.
func (o *options) openCluster(c *cobra.Command, name string) (_ *access.Cluster, end func() error, err error) {
	if name != "" {
		o = &options{timeout: o.timeout, verbose: o.verbose}
		if o.config, err = configOfCluster(name); err != nil {
			return nil, nil, err
		}
	}
	cfg, err := o.client()
	if err != nil {
		return nil, nil, err
	}
	ctx, stop := context.WithCancel(c.Context())
	var explaining sync.WaitGroup
	explaining.Go(func() {
		for again := true; again; again = pause.For(ctx, 20*time.Second) {
			mountd.ExplainWait(ctx, c.ErrOrStderr(), cfg)
		}
	})
	quiet := func() { stop(); explaining.Wait() }
	fs, err := o.files(c.Context())
	if err != nil {
		quiet()
		return nil, nil, fmt.Errorf("cluster %s: %w", cli.Name(name), err)
	}
	files := resume.New(fs.FS, true, func(rfs.InodeID) {}, o.logger()) // no kernel keeps pages that a recall must drop
	return &access.Cluster{Name: name, Files: files, Meta: fs.Cluster.Meta}, func() error { defer quiet(); files.Stop(); return fs.End() }, nil
}

// configOfCluster returns the path of the configuration file for a named cluster.
func configOfCluster(name string) (string, error) {
	dirs := filepath.SplitList(os.Getenv("RFS_CLUSTERS"))
	if len(dirs) == 0 {
		if own, err := os.UserConfigDir(); err == nil {
			dirs = append(dirs, filepath.Join(own, "rfs", "clusters"))
		}
		dirs = append(dirs, filepath.Join(filepath.Dir(config.ClientPath), "clusters"))
	}
	for _, dir := range dirs {
		if _, err := os.Lstat(filepath.Join(dir, name+".toml")); !errors.Is(err, os.ErrNotExist) {
			return filepath.Join(dir, name+".toml"), nil
		}
	}
	return "", cli.Usage("no cluster has the name %s: put its client configuration as %[1]s.toml into %s", cli.Name(name), strings.Join(dirs, " or "))
}

// withLocations runs do for each path until one fails. The paths are in the cluster, or with --local on a mount.
func (o *options) withLocations(c *cobra.Command, paths []string, do func(context.Context, access.Location) error) error {
	if !o.local {
		return o.withFiles(c, paths, func(ctx context.Context, fs *admin.Files, p string) error { return do(ctx, fs.At(p)) })
	}
	for _, p := range paths {
		_, err := access.LeaveBehind(c.Context(), 0, func() (none struct{}, _ error) { return none, do(c.Context(), access.Location{Path: p}) })
		if err != nil {
			return fmt.Errorf("%s %s: %w", c.Name(), cli.Name(p), err)
		}
	}
	return nil
}
