package broadcast

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/prometheus/procfs"

	"rfs/bench/internal/harness"
)

// A site has the machines of a measurement. Each is a network namespace, to which the symbolic link NAME.net leads.
// All six daemons run on the machine "servers", so they share one link.
//
//	servers ---+
//	n1 --------+-- switch
//	n2 --------+
type site struct {
	Options
	ctx      context.Context
	work     *harness.Workdir
	nodes    []string
	machines map[string]harness.Netns
	mounts   map[string]*harness.Server // by node
}

// run runs a shell script on a machine.
func (s *site) run(machine, format string, args ...any) error {
	if err := s.work.Run(s.ctx, s.machines[machine], fmt.Sprintf(format, args...)); err != nil {
		return fmt.Errorf("%s: %w", machine, err)
	}
	return nil
}

// build makes the machines, starts the cluster, and stores the data sets.
func (s *site) build() error {
	for i, name := range append([]string{"switch", "servers"}, s.nodes...) {
		if err := s.addMachine(name, i); err != nil {
			return err
		}
	}
	c, err := harness.StartCluster(s.ctx, s.work.Dir, harness.ClusterOptions{Daemons: &harness.Daemons{
		Program: filepath.Join(s.Programs, "rfsd"), Targets: slices.Repeat([]int{1}, 6), Capacity: int64(1024+s.MiB+s.Files/16) << 20,
		Netns: s.machines["servers"], Host: "10.0.0.1", TCPOnly: true,
	}})
	if err != nil {
		return err
	}
	s.work.OnClose(c.Close)
	s.work.Setenv("RFS_CONFIG", c.ConfigFile)
	home, err := s.work.Mount(s.ctx, s.machines["servers"], "home")
	if err != nil {
		return err
	}
	err = s.run("servers", "head -c %dM /dev/urandom > large; mkdir small; head -c %d /dev/urandom | split -a 6 -b %d - small/; cp -r large small home",
		s.MiB, s.Files*smallSize, smallSize)
	return errors.Join(err, home.Stop())
}

// addMachine makes a machine with the address 10.0.0.number, and connects it to the switch, which is number 0.
func (s *site) addMachine(name string, number int) (err error) {
	if s.machines[name], err = s.work.NewNetns(); err != nil {
		return err
	}
	if err := os.Symlink(string(s.machines[name]), s.work.Path(name+".net")); err != nil {
		return err
	}
	if number == 0 {
		return s.run(name, "ip link add name hub type bridge; ip link set dev hub up")
	}
	if err := s.run("switch", "ip link add name %s type veth peer name eth netns %s; ip link set dev %[1]s master hub up", name, s.machines[name]); err != nil {
		return err
	}
	return errors.Join(s.run(name, "ip link set lo up; ip address add 10.0.0.%d/24 dev eth; ip link set eth up", number), s.limit(name, s.Mbit*1000))
}

// limit sets the speed of a machine's link in both directions, in kbit/s.
func (s *site) limit(name string, kbit int) error {
	const line = "tc qdisc replace dev %s root tbf rate %dkbit burst 256k latency 20ms"
	return errors.Join(s.run(name, line, "eth", kbit), s.run("switch", line, name, kbit))
}

// remount gives each node a new mount and an empty cache.
func (s *site) remount() (err error) {
	for _, name := range s.nodes {
		if old := s.mounts[name]; old != nil {
			if err := old.Stop(); err != nil {
				return err
			}
		}
		if err := s.run(name, "rm -rf %s.disk; mkdir %[1]s.disk", name); err != nil {
			return err
		}
		cache := fmt.Sprintf(`-o "cache_dir=$PWD/%s.disk,cache_size=%dM"`, name, 2*(s.MiB+s.Files/16)+16)
		if s.mounts[name], err = s.work.Mount(s.ctx, s.machines[name], name, cache); err != nil {
			return err
		}
	}
	return nil
}

// sent returns how many bytes have left the servers' namespace, with all headers and metadata.
func (s *site) sent() (n int64, err error) {
	err = s.machines["servers"].Enter(func() error {
		thread, err := procfs.NewFS("/proc/thread-self")
		if err != nil {
			return err
		}
		devices, err := thread.NetDev()
		n = int64(devices["eth"].TxBytes)
		return err
	})
	return n, err
}
