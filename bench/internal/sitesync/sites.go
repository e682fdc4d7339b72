package sitesync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"rfs/bench/internal/harness"
)

// sites are the two clusters, near and far. Each is one rfsd with six targets at its end of the link. Both are mounted
// at the near end, where all commands run.
type sites struct {
	Options
	ctx    context.Context
	work   *harness.Workdir
	link   *link
	rows   []Row
	output io.Writer // gets the standard output of commands; may be nil
}

// start makes the link and the clusters. Commands find a cluster by its file NAME.toml.
func (s *sites) start() (err error) {
	if s.link, err = newLink(s.ctx, s.work); err != nil {
		return err
	}
	s.work.Setenv("RFS_CLUSTERS", s.work.Dir)
	for i, name := range []string{"near", "far"} {
		c, err := harness.StartCluster(s.ctx, s.work.Path(name+".data"), harness.ClusterOptions{Daemons: &harness.Daemons{
			Program: s.Daemon, Targets: []int{6}, Slots: 64, Netns: s.link.ends[i].netns, Host: address(i),
		}})
		if err != nil {
			return err
		}
		s.work.OnClose(c.Close)
		if err := errors.Join(c.RemoveSockets(), os.Link(c.ConfigFile, s.work.Path(name+".toml"))); err != nil {
			return err
		}
		if _, err := s.work.Mount(s.ctx, s.link.ends[0].netns, name, "--config", name+".toml"); err != nil {
			return err
		}
	}
	return nil
}

// shell runs a script at the near end of the link.
func (s *sites) shell(script string) error {
	var stderr strings.Builder
	c := s.work.Command(s.ctx, s.link.ends[0].netns, script)
	c.Stdout, c.Stderr = s.output, &stderr
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, cmp.Or(context.Cause(s.ctx), err), &stderr)
	}
	return nil
}
