package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// gluster is a GlusterFS volume as `gluster volume create` makes it, with six bricks, of which any two may be
// lost. Its glusterd keeps all files below dir, apart from those of a glusterd that the machine may run.
type gluster struct {
	dir    string
	points []string // mounted
	daemon *exec.Cmd
}

// canRun reports whether the programs of another file system are installed and can run: they need root.
func canRun(programs ...string) bool {
	return os.Geteuid() == 0 && !slices.ContainsFunc(programs, func(p string) bool {
		_, err := exec.LookPath(p)
		return err != nil
	})
}

const glusterdVol = `volume management
    type mgmt/glusterd
    option working-directory %[1]s/w
    option run-directory %[1]s/run
    option glusterd-sockfile %[1]s/run/glusterd.sock
    option transport-type socket
    option transport.socket.bind-address 127.0.0.1
    option transport.socket.listen-port 24007
    option ping-timeout 0
    option event-threads 1
    option max-port 60999
end-volume
`

func newGluster(ctx context.Context, dir string) (_ system, err error) {
	g := &gluster{dir: dir}
	defer func() {
		if err != nil {
			err = fmt.Errorf("GlusterFS does not start: %w", errors.Join(err, g.close()))
		}
	}()
	vol := filepath.Join(dir, "glusterd.vol")
	host, err := os.Hostname()
	if err := errors.Join(err, os.WriteFile(vol, fmt.Appendf(nil, glusterdVol, dir), 0o644), os.Mkdir(dir+"/w", 0o755), os.Mkdir(dir+"/run", 0o755)); err != nil {
		return nil, err
	}
	g.daemon = command(context.Background(), "glusterd", "-N", "-f", vol, "-l", dir+"/glusterd.log", "-p", dir+"/run/glusterd.pid")
	if err := g.daemon.Start(); err != nil {
		g.daemon = nil
		return nil, err
	}
	create := []string{"volume", "create", "v", "disperse", "6", "redundancy", "2"}
	for i := range 6 {
		create = append(create, fmt.Sprintf("%s:%s/brick%d", host, dir, i))
	}
	for tries := 0; ; tries++ {
		if err = g.command(ctx, append(create, "force")...); err == nil || tries == 20 || ctx.Err() != nil {
			break
		}
		time.Sleep(500 * time.Millisecond) // glusterd does not serve yet
	}
	if err != nil {
		return nil, err
	}
	return g, g.command(ctx, "volume", "start", "v")
}

func (g *gluster) command(ctx context.Context, args ...string) error {
	return run(ctx, "gluster", append([]string{"--glusterd-sock=" + g.dir + "/run/glusterd.sock", "--log-file=" + g.dir + "/cli.log", "--mode=script"}, args...)...)
}

// command returns a command that the terminal's Ctrl-C does not reach. This process ends it, in order or through ctx.
func command(ctx context.Context, name string, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, name, args...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return c
}

func run(ctx context.Context, name string, args ...string) error {
	out, err := command(ctx, name, args...).CombinedOutput()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}
	return nil
}

func (g *gluster) mount(ctx context.Context, clients int) ([]string, error) {
	for i := range clients {
		point := fmt.Sprintf("%s/mnt%d", g.dir, i)
		if err := os.MkdirAll(point, 0o755); err != nil {
			return nil, err
		}
		if err := run(ctx, "glusterfs", "--volfile-server=127.0.0.1", "--volfile-id=/v", "-l", fmt.Sprintf("%s/client%d.log", g.dir, i), point); err != nil {
			return nil, err
		}
		g.points = append(g.points, point)
	}
	return g.points, nil
}

func (g *gluster) unmount() (err error) {
	for _, p := range g.points {
		err = errors.Join(err, syscall.Unmount(p, 0))
	}
	g.points = nil
	return err
}

func (g *gluster) close() error {
	err := g.unmount()
	if g.daemon == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	_ = g.command(ctx, "volume", "stop", "v", "force") // the loop below ends processes that it leaves behind
	endAll([]*exec.Cmd{g.daemon}, syscall.SIGTERM)
	for _, pid := range g.processes() {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	return err
}

// processes returns glusterd, the bricks, the healer and the client: all gluster processes with dir in their arguments.
func (g *gluster) processes() (pids []int) {
	all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, p := range all {
		args, _ := os.ReadFile(p)
		if name, _, _ := bytes.Cut(args, []byte{0}); strings.HasPrefix(filepath.Base(string(name)), "gluster") && bytes.Contains(args, []byte(g.dir)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(p)))
			pids = append(pids, pid)
		}
	}
	return pids
}

func (g *gluster) usage() (Usage, error) { return usageOf(g.processes()) }
