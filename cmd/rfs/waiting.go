package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/config"
	"rfs/mount"
	"rfs/node"
)

// A command that runs longer than firstNotice prints to standard error why the metadata service does not answer. It
// checks again after each noticeInterval, and prints a new reason.
const (
	firstNotice    = 700 * time.Millisecond
	noticeInterval = time.Minute
)

// explainWaits has c, and the commands below it, print why the metadata service does not answer. find returns the
// configuration that a command uses.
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
		if err != nil || os.Getenv(readyFD) != "" { // run reports the error, and a process that mounts in the background explains the wait itself
			return run(c, args)
		}
		ctx, stop := context.WithCancel(c.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			explainWait(ctx, c.ErrOrStderr(), cfg)
		}()
		defer func() { stop(); <-done }()
		return run(c, args)
	}
}

// explainWait prints why the metadata service does not answer, until ctx ends or a replica answers.
func explainWait(ctx context.Context, w io.Writer, cfg config.Client) {
	last := ""
	for wait := firstNotice; ; wait = noticeInterval {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		err := node.Reach(ctx, cfg)
		if err == nil || ctx.Err() != nil {
			return
		}
		if text := err.Error(); text != last {
			last = text
			fmt.Fprintf(w, "rfs: the metadata service does not answer; rfs keeps trying:\n  %s\n", strings.ReplaceAll(text, "\n", "\n  "))
		}
	}
}

// jobConfigOf returns the configuration of a command about jobs, or an error for one that copies files and needs no cluster for it.
func (o *options) jobConfigOf(c *cobra.Command, _ []string) (config.Client, error) {
	if (c.Name() == "stage-in" || c.Name() == "stage-out") && inJob() {
		return config.Client{}, errors.ErrUnsupported
	}
	return o.client()
}

// mountConfigOf returns the configuration of `rfs mount`.
func (o *options) mountConfigOf(c *cobra.Command, _ []string) (config.Client, error) {
	lists, err := c.Flags().GetStringArray("options")
	if err != nil {
		return config.Client{}, err
	}
	mo, err := mount.ParseOptions(mount.DefaultOptions(true), strings.Join(lists, ","), true)
	if err != nil {
		return config.Client{}, err
	}
	return mountConfig(o, &mo)
}

// helperConfigOf returns the configuration of `mount -t rfs SOURCE DIR`.
func helperConfigOf(c *cobra.Command, args []string) (config.Client, error) {
	o, err := sourceOptions(args[0])
	if err != nil {
		return config.Client{}, err
	}
	return o.mountConfigOf(c, args)
}
