package sitesync

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"rfs/internal/base/child"
)

// sites are the clusters near and far, each one rfsd with six targets at one end of a link. Commands run at the near end, where both are mounted.
type sites struct {
	Options
	ctx     context.Context
	link    *link
	servers []*child.Process
	rows    []Row
	said    io.Writer // gets what commands print; may be nil
}

var names = [2]string{"near", "far"}

func (s *sites) start() (err error) {
	if s.link, err = newLink(); err != nil {
		return err
	}
	for i, name := range names {
		if err := s.startCluster(i, name); err != nil {
			return err
		}
		if err := s.serve(0, name+".mount.log", fmt.Sprintf("mkdir %s; exec rfs --config %[1]s.toml mount %[1]s", name)); err != nil {
			return err
		}
		if err := s.shell(0, within("mountpoint -q "+name)); err != nil {
			return err
		}
	}
	return nil
}

// within returns a line that repeats a command until it succeeds, for up to a minute.
func within(command string) string {
	return "for i in $(seq 300); do ! { " + command + "; } 2> /dev/null || exit 0; sleep 0.2; done; tail *.log >&2; " + command
}

func (s *sites) startCluster(end int, name string) error {
	dir, at := filepath.Join(s.Dir, name+".data"), address(end)+":7440"
	client := fmt.Sprintf("key_file = %q\nmeta = [%q]\n", dir+"/key", at)
	daemon := fmt.Sprintf("[cluster]\n%s[node]\nroles = [\"meta\", \"storage\"]\nlisten = %q\nadvertise = %[2]q\nsocket = %q\nstate_dir = %q\n[http]\nlisten = \"\"\n[meta]\ndir = %q\n",
		client, at, dir+"/socket", dir+"/state", dir+"/meta")
	for i := range 6 {
		daemon += fmt.Sprintf("[[storage.target]]\ndir = %q\n", fmt.Sprint(dir, "/", i))
		if err := os.MkdirAll(fmt.Sprint(dir, "/", i), 0o700); err != nil {
			return err
		}
	}
	err := errors.Join(os.WriteFile(dir+"/rfsd.toml", []byte(daemon), 0o600), os.WriteFile(filepath.Join(s.Dir, name+".toml"), []byte(client), 0o600))
	in := func(line string) string { return strings.ReplaceAll(line, "NAME", name) }
	if err == nil {
		err = s.shell(end, in("rfsd cluster key NAME.data/key"))
	}
	if err == nil {
		err = s.serve(end, name+".log", in("exec rfsd run --config NAME.data/rfsd.toml"))
	}
	for _, line := range []string{within("rfsd cluster init --config NAME.data/rfsd.toml"), within("test $(rfs --config NAME.toml target ls | grep -c ' up ') = 6"),
		"rfs --config NAME.toml pool create default ec:4+2 --slots 64", "rm -f NAME.data/socket"} { // by the socket, clients would get around the link
		if err == nil {
			err = s.shell(end, in(line))
		}
	}
	return err
}

func (s *sites) command(end int, line string) *exec.Cmd {
	c := s.link.ends[end].command("sh", "-ec", line)
	c.Dir, c.Env = s.Dir, append(os.Environ(), "RFS_CLUSTERS="+s.Dir, "PATH="+strings.Join(append(slices.Clone(s.Programs), os.Getenv("PATH")), ":"))
	return c
}

// shell runs a line at an end of the link. The terminal passes Ctrl-C on to it.
func (s *sites) shell(end int, line string) error {
	if err := s.ctx.Err(); err != nil {
		return err
	}
	c := s.command(end, line)
	c.Stdout = s.said
	return run(c)
}

func (s *sites) serve(end int, log, line string) error {
	p, err := child.Start(s.command(end, "exec > "+log+" 2>&1; "+line))
	if err == nil {
		s.servers = append(s.servers, p)
	}
	return err
}

func (s *sites) stop() (err error) {
	if s.link == nil {
		return nil
	}
	s.link.down.Store(false)
	for _, p := range slices.Backward(s.servers) {
		err = errors.Join(err, p.Stop())
	}
	return errors.Join(err, s.link.close())
}
