package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Gluster is a GlusterFS volume with default settings and six bricks, of which any two may be lost. Its glusterd keeps
// all files below Dir, separate from those of any other glusterd on the machine.
type Gluster struct {
	Dir    string
	points []string // active mount points
	daemon *exec.Cmd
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

// NewGluster starts a volume below dir.
func NewGluster(ctx context.Context, dir string) (_ System, err error) {
	g := &Gluster{Dir: dir}
	defer func() {
		if err != nil {
			err = fmt.Errorf("GlusterFS does not start: %w", errors.Join(err, g.Close()))
		}
	}()
	vol := filepath.Join(dir, "glusterd.vol")
	host, err := os.Hostname()
	if err := errors.Join(err, os.WriteFile(vol, fmt.Appendf(nil, glusterdVol, dir), 0o644), os.Mkdir(dir+"/w", 0o755), os.Mkdir(dir+"/run", 0o755)); err != nil {
		return nil, err
	}
	g.daemon = Command(context.Background(), "glusterd", "-N", "-f", vol, "-l", dir+"/glusterd.log", "-p", dir+"/run/glusterd.pid")
	if err := g.daemon.Start(); err != nil {
		g.daemon = nil
		return nil, err
	}
	create := []string{"volume", "create", "v", "disperse", "6", "redundancy", "2"}
	for i := range 6 {
		create = append(create, fmt.Sprintf("%s:%s/brick%d", host, dir, i))
	}
	for tries := 0; ; tries++ {
		if err = g.Command(ctx, append(create, "force")...); err == nil || tries == 20 || ctx.Err() != nil {
			break
		}
		time.Sleep(500 * time.Millisecond) // glusterd does not serve yet
	}
	if err != nil {
		return nil, err
	}
	return g, g.Command(ctx, "volume", "start", "v")
}

// Command runs the program gluster on this volume's daemon.
func (g *Gluster) Command(ctx context.Context, args ...string) error {
	return run(ctx, "gluster", append([]string{"--glusterd-sock=" + g.Dir + "/run/glusterd.sock", "--log-file=" + g.Dir + "/cli.log", "--mode=script"}, args...)...)
}

func (g *Gluster) Mount(ctx context.Context, clients int) ([]string, error) {
	for i := range clients {
		point := fmt.Sprintf("%s/mnt%d", g.Dir, i)
		if err := os.MkdirAll(point, 0o755); err != nil {
			return nil, err
		}
		if err := run(ctx, "glusterfs", "--volfile-server=127.0.0.1", "--volfile-id=/v", "-l", fmt.Sprintf("%s/client%d.log", g.Dir, i), point); err != nil {
			return nil, err
		}
		g.points = append(g.points, point)
	}
	return g.points, nil
}

func (g *Gluster) Unmount() (err error) {
	for _, p := range g.points {
		err = errors.Join(err, syscall.Unmount(p, 0))
	}
	g.points = nil
	return err
}

func (g *Gluster) Close() error {
	err := g.Unmount()
	if g.daemon == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	_ = g.Command(ctx, "volume", "stop", "v", "force") // the loop below ends processes that it leaves behind
	endAll([]*exec.Cmd{g.daemon}, syscall.SIGTERM)
	for _, pid := range g.Processes() {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	return err
}

// Processes returns glusterd, the bricks, the healer and the client: all gluster processes with dir in their arguments.
func (g *Gluster) Processes() (pids []int) {
	all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, p := range all {
		args, _ := os.ReadFile(p)
		if name, _, _ := bytes.Cut(args, []byte{0}); strings.HasPrefix(filepath.Base(string(name)), "gluster") && bytes.Contains(args, []byte(g.Dir)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(p)))
			pids = append(pids, pid)
		}
	}
	return pids
}

func (g *Gluster) Usage() (Usage, error) { return UsageOf(g.Processes()) }
