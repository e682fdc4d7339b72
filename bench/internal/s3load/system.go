package s3load

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/prometheus/procfs"

	"rfs/internal/base/child"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
)

const defaultRegion = "us-east-1"

// A system is an endpoint under test, with its processes if they run here.
type system struct {
	load
	name string
	dir  string         // for its data and logs
	pids []int          // of all its processes
	undo []func() error // close calls them from last to first
}

// A starter starts a system. A peer runs only if its program is on PATH.
type starter struct {
	name         string
	start        func(*system, context.Context) error
	peer, remedy string
}

var starters = []starter{
	{name: "rfs 4+2", start: (*system).startRFS},
	{"MinIO 4+2", (*system).startMinIO, "minio", "conda-forge has it as minio-server"},
	{"versitygw on a mount", (*system).startVersity, "versitygw", "build cmd/versitygw of the Go module github.com/versity/versitygw"},
}

// start returns the systems, each with its bucket. The caller closes them, also after an error.
func (o Options) start(ctx context.Context, l load) (systems []*system, err error) {
	if o.Endpoint != nil {
		s := &system{load: l, name: o.Endpoint.URL.Host}
		return []*system{s}, s.use(*o.Endpoint, o.Bucket)
	}
	for _, st := range starters {
		if !hasWord(st.name, o.Only) {
			continue
		}
		if _, err := exec.LookPath(st.peer); st.peer != "" && err != nil {
			fmt.Fprintf(o.Progress, "%s is left out: %s is not on PATH; %s\n", st.name, st.peer, st.remedy)
			continue
		}
		s := &system{load: l, name: st.name}
		if s.dir, err = tempDir(o.Dir); err != nil {
			return systems, err
		}
		systems, s.undo = append(systems, s), append(s.undo, func() error { return os.RemoveAll(s.dir) })
		if err := st.start(s, ctx); err != nil {
			return systems, fmt.Errorf("%s: %w", s.name, err)
		}
	}
	if len(systems) == 0 {
		return nil, cli.Usage("no system here has one of the words %q in its name", o.Only)
	}
	return systems, nil
}

func tempDir(in string) (string, error) {
	in, err := filepath.Abs(in)
	if err != nil {
		return "", err
	}
	return os.MkdirTemp(in, "rfs-bench-")
}

// use prepares an endpoint that runs already.
func (s *system) use(e Endpoint, bucket string) error {
	s.Endpoint = e
	if bucket != "" {
		s.bucket = bucket
		if err := s.onBucket("HEAD"); err != nil {
			return err
		}
	} else {
		if err := s.onBucket("PUT"); err != nil {
			return fmt.Errorf("%w (--bucket uses a bucket that exists)", err)
		}
		s.undo = append(s.undo, func() error { return s.onBucket("DELETE") })
	}
	s.undo = append(s.undo, s.clear)
	return nil
}

func (s *system) close() (err error) {
	for _, undo := range slices.Backward(s.undo) {
		err = errors.Join(err, undo())
	}
	return err
}

func (s *system) startRFS(ctx context.Context) error {
	log, err := s.dev(ctx, "--s3")
	if err != nil {
		return err
	}
	exported := map[string]string{}
	for _, m := range regexp.MustCompile(`(AWS_\w+)=(\S+)`).FindAllStringSubmatch(log, -1) {
		exported[m[1]] = m[2]
	}
	s.Endpoint = Endpoint{Region: defaultRegion, AccessKey: exported["AWS_ACCESS_KEY_ID"], SecretKey: exported["AWS_SECRET_ACCESS_KEY"]}
	if s.URL, err = url.Parse(exported["AWS_ENDPOINT_URL"]); err != nil {
		return err
	}
	return s.onBucket("PUT")
}

// dev runs `rfs dev`, and returns what it has printed when it is ready.
func (s *system) dev(ctx context.Context, flags ...string) (string, error) {
	rfs, err := child.Find("rfs")
	if err != nil {
		return "", err
	}
	var out []byte
	err = s.serve(ctx, exec.Command(rfs, append([]string{"dev", "--http=", "--dir", filepath.Join(s.dir, "cluster")}, flags...)...), func(log []byte) error {
		if out = log; !bytes.Contains(log, []byte("Ctrl-C")) {
			return errors.New("it has not printed its last line")
		}
		return nil
	})
	return string(out), err
}

func (s *system) startMinIO(ctx context.Context) error {
	if err := s.invent(); err != nil {
		return err
	}
	cmd := exec.Command("minio", "server", "--quiet", "--address", s.URL.Host, filepath.Join(s.dir, "drive{1...6}"))
	cmd.Env = []string{"HOME=" + s.dir, "PATH=" + os.Getenv("PATH"), "MINIO_ROOT_USER=" + s.AccessKey, "MINIO_ROOT_PASSWORD=" + s.SecretKey,
		"MINIO_STORAGE_CLASS_STANDARD=EC:2", "MINIO_UPDATE=off", "MINIO_BROWSER=off",
		"MINIO_ROOTDRIVE_THRESHOLD_SIZE=1"} // else it refuses drives on the disk of /
	return s.serve(ctx, cmd, func([]byte) error { return s.onBucket("PUT") })
}

func (s *system) startVersity(ctx context.Context) error {
	point := filepath.Join(s.dir, "mnt")
	if err := errors.Join(os.Mkdir(point, 0o755), s.invent()); err != nil {
		return err
	}
	if _, err := s.dev(ctx, "--mount", point); err != nil {
		return err
	}
	cmd := exec.Command("versitygw", "--quiet", "--keep-alive", "--port", s.URL.Host, "posix", point)
	cmd.Env = []string{"ROOT_ACCESS_KEY=" + s.AccessKey, "ROOT_SECRET_KEY=" + s.SecretKey}
	return s.serve(ctx, cmd, func([]byte) error { return s.onBucket("PUT") })
}

// invent gives a peer a key, and a free port on loopback.
func (s *system) invent() error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	s.Endpoint = Endpoint{URL: &url.URL{Scheme: "http", Host: l.Addr().String()}, Region: defaultRegion, AccessKey: "bench", SecretKey: rand.Text()}
	return l.Close()
}

// serve starts a server, and waits until ready returns nil. ready gets the server's output so far.
func (s *system) serve(ctx context.Context, cmd *exec.Cmd, ready func(log []byte) error) error {
	log, err := os.CreateTemp(s.dir, "log")
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	p, err := child.Start(cmd)
	if err != nil {
		return err
	}
	output := func() []byte { text, _ := os.ReadFile(log.Name()); return text }
	s.undo = append(s.undo, func() error {
		if err := p.Stop(); err != nil {
			return fmt.Errorf("%w; its output:\n%s", err, output())
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for err = ready(nil); err != nil; err = ready(output()) {
		select {
		case <-p.Ended():
			return fmt.Errorf("%s did not start", cmd.Args[0])
		case <-ctx.Done():
			return fmt.Errorf("%s is not ready: %w: %w", cmd.Args[0], context.Cause(ctx), err)
		case <-time.After(100 * time.Millisecond):
		}
	}
	return s.count(p.Pid())
}

// count adds a process and its children to those of the system.
func (s *system) count(pid int) error {
	all, err := procfs.AllProcs()
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && (p.PID == pid || stat.PPID == pid) {
			s.pids = append(s.pids, p.PID)
		}
	}
	return err
}

// cpu returns the CPU time of the system's processes so far, in ticks of 10 ms.
func (s *system) cpu() (sum time.Duration, err error) {
	for _, pid := range s.pids {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return 0, err
		}
		stat, err := p.Stat()
		if err != nil {
			return 0, err
		}
		sum += time.Duration(stat.CPUTime() * float64(time.Second))
	}
	return sum, nil
}

// idle waits until the system hardly uses the CPU, and returns its CPU time by then. So background work counts for the job that has caused it,
// and does not slow the next one.
func (s *system) idle(ctx context.Context) (time.Duration, error) {
	const interval, idleCPU, timeout = 500 * time.Millisecond, 50 * time.Millisecond, 30 * time.Second
	now, err := s.cpu()
	for began := time.Now(); err == nil && len(s.pids) > 0 && time.Since(began) < timeout && pause.For(ctx, interval); {
		last := now
		if now, err = s.cpu(); now-last < idleCPU {
			break
		}
	}
	return now, errors.Join(err, context.Cause(ctx))
}
