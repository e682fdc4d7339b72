package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// moose is a MooseFS with three chunk servers and three copies of each file, of which any two may be lost. MooseFS
// rejects loopback addresses, so all its processes run in a network namespace that is created for the master.
type moose struct {
	dir     string
	servers []*exec.Cmd // the master first
	clients []*exec.Cmd
	points  []string
	polling time.Duration // measured after each Mount, since the clients poll, too
}

const (
	mooseHost = "192.0.2.1"
	// mooseDaemon configures all daemons. By default they would raise their own priority.
	mooseDaemon = "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0\nDISABLE_OOM_KILLER = 0\nDATA_PATH = %s\n"
)

func newMoose(ctx context.Context, dir string) (_ System, err error) {
	m := &moose{dir: dir}
	defer func() {
		if err != nil {
			log, _ := os.ReadFile(dir + "/log")
			err = fmt.Errorf("MooseFS does not start: %w\n%s", errors.Join(err, m.Close()), log)
		}
	}()
	err = m.startServer("mfsmaster", map[string]string{
		"cfg": "EXPORTS_FILENAME = $DIR/exports\n", "exports": "* / rw,alldirs,admin,maproot=0:0\n", "metadata.mfs": "MFSM NEW",
	})
	if err == nil {
		err = awaitFile(ctx, dir+"/log", "mfsmaster daemon initialized properly", 1)
	}
	for i := 0; i < 3 && err == nil; i++ {
		err = m.startServer("mfschunkserver", map[string]string{
			"cfg": fmt.Sprintf("MASTER_HOST = %s\nCSSERV_LISTEN_PORT = %d\nHDD_CONF_FILENAME = $DIR/disks\n", mooseHost, 9422+i), "disks": "$DIR\n",
		})
	}
	if err == nil {
		err = awaitFile(ctx, dir+"/log", "chunkserver register end", 3)
	}
	if err == nil {
		_, err = m.Mount(ctx, 1)
	}
	if err == nil {
		err = errors.Join(m.run(ctx, "mfssetgoal", "3", m.points[0]), m.run(ctx, "mfssettrashtime", "0", m.points[0]))
	}
	return m, err
}

// startServer creates a directory with the given files, and starts a daemon that uses it. $DIR in the files' contents
// is replaced by that directory.
func (m *moose) startServer(program string, files map[string]string) error {
	dir := filepath.Join(m.dir, fmt.Sprint(program, len(m.servers)))
	files["cfg"] += fmt.Sprintf(mooseDaemon, dir)
	err := os.Mkdir(dir, 0o755)
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(strings.ReplaceAll(text, "$DIR", dir)), 0o644))
	}
	if err != nil {
		return err
	}
	return m.start(&m.servers, program, "-f", "-c", dir+"/cfg")
}

// inside returns the command line that runs a program in the master's network namespace. The master creates it.
func (m *moose) inside(args []string) []string {
	if len(m.servers) == 0 {
		return append([]string{"unshare", "--net", "sh", "-c", `ip link set lo up && ip address add $0 dev lo && exec "$@"`, mooseHost}, args...)
	}
	return append([]string{"nsenter", "--net", "--target", fmt.Sprint(m.servers[0].Process.Pid)}, args...)
}

func (m *moose) run(ctx context.Context, args ...string) error {
	args = m.inside(args)
	return run(ctx, args[0], args[1:]...)
}

// start starts a program, and adds it to a list.
func (m *moose) start(list *[]*exec.Cmd, args ...string) error {
	log, err := os.OpenFile(m.dir+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	args = m.inside(args)
	c := Command(context.Background(), args[0], args[1:]...)
	c.Stdout, c.Stderr = log, log
	if err = c.Start(); err == nil {
		*list = append(*list, c)
	}
	return err
}

// awaitFile waits until the file contains text at least n times.
func awaitFile(ctx context.Context, path, text string, n int) error {
	return retry(ctx, func() error {
		if b, _ := os.ReadFile(path); strings.Count(string(b), text) < n {
			return fmt.Errorf("%s does not say %q", path, text)
		}
		return nil
	})
}

func (m *moose) Mount(ctx context.Context, clients int) ([]string, error) {
	for i := range clients {
		point := fmt.Sprintf("%s/mnt%d", m.dir, i)
		err := errors.Join(os.MkdirAll(point, 0o755), m.start(&m.clients, "mfsmount", "-f", "-H", mooseHost, "-o", "mfsnice=0", point))
		if err == nil {
			err = awaitFile(ctx, point+"/.params", "mfsmaster", 1) // each mount has this file
		}
		if err != nil {
			return nil, err
		}
		m.points = append(m.points, point)
	}
	_, cpu, err := nextInterval(ctx, m)
	m.polling = cpu
	return m.points, err
}

func (m *moose) pollingCPU() time.Duration { return m.polling }

func (m *moose) Unmount() (err error) {
	for _, p := range m.points {
		err = errors.Join(err, syscall.Unmount(p, syscall.MNT_DETACH))
	}
	endAll(m.clients, syscall.SIGTERM)
	m.points, m.clients = nil, nil
	return err
}

func (m *moose) Close() error {
	defer endAll(m.servers, syscall.SIGKILL)
	return m.Unmount()
}

func endAll(all []*exec.Cmd, sig syscall.Signal) {
	for _, c := range all {
		_ = c.Process.Signal(sig) // it may have ended
	}
	for _, c := range all {
		_ = c.Wait()
	}
}

func (m *moose) Usage() (Usage, error) {
	var pids []int
	for _, c := range slices.Concat(m.servers, m.clients) {
		pids = append(pids, c.Process.Pid)
	}
	return UsageOf(pids)
}
