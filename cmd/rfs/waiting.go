package main

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/mountd"
	"rfs/cmd/internal/staging"
	"rfs/internal/config"
	"rfs/mount"
)

// explainWaits makes c and its subcommands print the reason when the metadata service does not answer. find returns
// the configuration that a command uses.
func explainWaits(c *cobra.Command, find func(c *cobra.Command, args []string) (config.Client, error)) {
	for _, sub := range c.Commands() {
		explainWaits(sub, find)
	}
	run := c.RunE
	if run == nil {
		return
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		cfg, err := find(c, args)
		// run reports a configuration error itself. For a mount in the background, the waiting parent explains the
		// delay.
		if err != nil || os.Getenv(mountd.ReadyFD) != "" {
			return run(c, args)
		}
		ctx, stop := context.WithCancel(c.Context())
		var explaining sync.WaitGroup
		explaining.Go(func() { mountd.ExplainWait(ctx, c.ErrOrStderr(), cfg) })
		defer explaining.Wait()
		defer stop()
		return run(c, args)
	}
}

// configOf returns the configuration of a command, or an error for one that asks a mount.
func (o *options) configOf(c *cobra.Command, _ []string) (config.Client, error) {
	if c.Flags().Lookup("local") != nil && o.asksMount() {
		return config.Client{}, errors.ErrUnsupported
	}
	return o.client()
}

// jobConfigOf returns the configuration of a command about jobs, or an error for one that copies files and needs no
// cluster for it.
func (o *options) jobConfigOf(c *cobra.Command, args []string) (config.Client, error) {
	if (c.Name() == "stage-in" || c.Name() == "stage-out") && staging.InJob() {
		return config.Client{}, errors.ErrUnsupported
	}
	return o.configOf(c, args)
}

// mountConfigOf returns the configuration of `rfs mount`.
func (o *options) mountConfigOf(c *cobra.Command, _ []string) (config.Client, error) {
	if c.Flags().Changed("upgrade") {
		return config.Client{}, errors.New("each mount has its own configuration")
	}
	lists, err := c.Flags().GetStringArray("options")
	if err != nil {
		return config.Client{}, err
	}
	mo, err := mount.ParseOptions(mount.DefaultOptions(true), strings.Join(lists, ","), true)
	if err != nil {
		return config.Client{}, err
	}
	return o.mountConfig(&mo)
}

// helperConfigOf returns the configuration of `mount -t rfs SOURCE DIR`.
func helperConfigOf(c *cobra.Command, args []string) (config.Client, error) {
	o, err := sourceOptions(args[0])
	if err != nil {
		return config.Client{}, err
	}
	return o.mountConfigOf(c, args)
}
