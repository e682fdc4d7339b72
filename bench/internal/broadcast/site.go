package broadcast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"rfs/internal/base/child"
	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// servers is how many daemons the cluster has. The first also has the metadata.
const servers = 6

// A site is the machines of a measurement. Each is a network namespace, which the file NAME.net leads to.
//
//	servers ---+
//	n1 --------+-- switch
//	n2 --------+
type site struct {
	Options
	ctx       context.Context
	nodes     []string
	processes []*child.Process
	mounts    map[string]*child.Process
	pids      map[string]int // of the processes that hold the namespaces
}

func (s *site) command(ctx context.Context, line string) *exec.Cmd {
	c := exec.CommandContext(ctx, "sh", "-ec", line)
	c.Dir, c.Env = s.Dir, append(os.Environ(), "RFS_CONFIG="+filepath.Join(s.Dir, "client.toml"), "PATH="+s.Programs+":"+os.Getenv("PATH")+":/usr/sbin:/sbin")
	return c
}

// run runs a line of the shell on a machine.
func (s *site) run(machine, format string, args ...any) error {
	line := fmt.Sprintf(format, args...)
	c := s.command(s.ctx, `exec nsenter --net=$0.net sh -ec "$1"`)
	c.Args = append(c.Args, machine, line)
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %s: %w: %s", machine, line, err, out)
	}
	return nil
}

// start starts a process that ends with the site.
func (s *site) start(format string, args ...any) (*child.Process, error) {
	p, err := child.Start(s.command(context.WithoutCancel(s.ctx), "exec "+fmt.Sprintf(format, args...)))
	if err == nil {
		s.processes = append(s.processes, p)
	}
	return p, err
}

// await returns when ready does with true.
func (s *site) await(what string, ready func() bool) error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	for !ready() {
		if !pause.For(ctx, 20*time.Millisecond) {
			return fmt.Errorf("wait until %s: %w", what, ctx.Err())
		}
	}
	return nil
}

func (s *site) close() (err error) {
	for _, p := range slices.Backward(s.processes) {
		select {
		case <-p.Ended():
		default:
			err = errors.Join(err, p.Stop())
		}
	}
	for _, name := range s.nodes {
		_ = syscall.Unmount(filepath.Join(s.Dir, name), syscall.MNT_DETACH) // only that of a killed process is left
	}
	return errors.Join(err, os.RemoveAll(s.Dir))
}

func (s *site) build() error {
	for i, name := range append([]string{"switch", "servers"}, s.nodes...) {
		if err := s.addMachine(name, i); err != nil {
			return err
		}
	}
	if err := s.startCluster(); err != nil {
		return err
	}
	return s.mount("servers", "home", "")
}

// remount gives each node a new mount and an empty cache.
func (s *site) remount() error {
	for _, name := range s.nodes {
		if p := s.mounts[name]; p != nil {
			if err := p.Stop(); err != nil {
				return err
			}
		}
		if err := s.mount(name, name, fmt.Sprintf(",cache_dir=$PWD/%s.disk,cache_size=%dM", name, 2*(s.MiB+s.Files/16)+16)); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) addMachine(name string, number int) error {
	p, err := s.start("unshare --net sleep infinity")
	if err != nil {
		return err
	}
	s.pids[name] = p.Pid()
	ns := fmt.Sprintf("/proc/%d/ns/net", p.Pid())
	ours, _ := os.Readlink("/proc/self/ns/net")
	err = s.await("a namespace is made", func() bool { theirs, _ := os.Readlink(ns); return theirs != ours })
	if err = errors.Join(err, os.Symlink(ns, filepath.Join(s.Dir, name+".net"))); err != nil {
		return err
	}
	if number == 0 {
		return s.run(name, "ip link add name hub type bridge; ip link set dev hub up")
	}
	if err := s.run("switch", "ip link add name %s type veth peer name eth netns %d; ip link set dev %[1]s master hub up", name, p.Pid()); err != nil {
		return err
	}
	return errors.Join(s.run(name, "ip link set lo up; ip address add 10.0.0.%d/24 dev eth; ip link set eth up", number), s.limit(name, s.Mbit*1000))
}

// limit sets the speed of a machine's link in both directions, in kbit/s.
func (s *site) limit(name string, kbit int) error {
	const line = "tc qdisc replace dev %s root tbf rate %dkbit burst 256k latency 20ms"
	return errors.Join(s.run(name, line, "eth", kbit), s.run("switch", line, name, kbit))
}

const daemonConfig = `[cluster]
key_file = "%[1]s/key"
meta = ["10.0.0.1:7001"]
[node]
roles = [%[3]s"storage"]
failure_domain = "s%[2]d"
listen = "10.0.0.1:700%[2]d"
advertise = "10.0.0.1:700%[2]d"
socket = "%[1]s/s%[2]d/sock"
state_dir = "%[1]s/s%[2]d/state"
[transport]
mode = "tcp"
[http]
listen = ""
[meta]
dir = "%[1]s/s%[2]d/meta"
[[storage.target]]
dir = "%[1]s/s%[2]d/target"
capacity = "%[4]dMiB"
`

func (s *site) startCluster() error {
	cfg := config.DefaultClient()
	cfg.Meta, cfg.KeyFile, cfg.Transport.Mode = []string{"10.0.0.1:7001"}, filepath.Join(s.Dir, "key"), config.ModeTCP
	_, err := config.WriteClient(s.Dir, cfg)
	err = errors.Join(err, config.NewIdentity().Write(cfg.KeyFile))
	for i, role := 1, `"meta", `; i <= servers && err == nil; i, role = i+1, "" {
		dir := filepath.Join(s.Dir, fmt.Sprint("s", i))
		if err = errors.Join(os.MkdirAll(dir+"/target", 0o700), os.WriteFile(dir+"/rfsd.toml", fmt.Appendf(nil, daemonConfig, s.Dir, i, role, 1024+s.MiB+s.Files/16), 0o600)); err == nil {
			_, err = s.start("nsenter --net=servers.net rfsd run --config s%d/rfsd.toml 2> s%[1]d/log", i)
		}
	}
	if err == nil {
		err = s.await("the first server listens", func() bool { _, err := os.Stat(s.Dir + "/s1/sock"); return err == nil })
	}
	if err != nil {
		return err
	}
	cfg.Meta = []string{"unix:" + s.Dir + "/s1/sock"}
	c, err := node.Connect(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if _, err := c.Meta.ClusterInit(ctx); err != nil {
		return err
	}
	if err := s.await("the targets are up", func() bool { m, err := c.Meta.RefreshMap(ctx); return err == nil && m.UpTargets() == servers }); err != nil {
		return err
	}
	_, err = c.Meta.CreatePool(ctx, attr.PoolSpec{Name: "default", Scheme: placement.Scheme{K: 4, M: 2}})
	return err
}

// mount mounts the cluster in the namespace of a machine.
func (s *site) mount(machine, dir, options string) (err error) {
	if err := s.run(machine, "rm -rf %s.disk; mkdir -p %[1]s %[1]s.disk", dir); err != nil {
		return err
	}
	if s.mounts[dir], err = s.start("nsenter --net=%s.net rfs mount -o log=$PWD/%s.log%s %[2]s", machine, dir, options); err != nil {
		return err
	}
	return s.await(dir+" is mounted", func() bool {
		var st syscall.Statfs_t
		return syscall.Statfs(filepath.Join(s.Dir, dir), &st) == nil && st.Type == 0x65735546 // FUSE
	})
}

// sent returns how many bytes have left the servers' namespace, with all headers and metadata.
func (s *site) sent() (n int64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", s.pids["servers"]))
	_, line, _ := strings.Cut(string(text), " eth:")
	if f := strings.Fields(line); err == nil && len(f) > 8 {
		_, err = fmt.Sscan(f[8], &n)
	}
	return n, err
}
