package s3load

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"rfs/bench/internal/harness"
	"rfs/internal/base/child"
	"rfs/internal/cli"
)

const defaultRegion = "us-east-1"

// A system is an endpoint under test, with its processes if they run here.
type system struct {
	load
	name string
	work *harness.Workdir // nil for an endpoint that was given
	pids []int            // of all its processes
	undo []func() error   // close calls them from last to first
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
		if !harness.HasWord(st.name, o.Only) {
			continue
		}
		if _, err := exec.LookPath(st.peer); st.peer != "" && err != nil {
			fmt.Fprintf(o.Progress, "%s is left out: %s is not on PATH; %s\n", st.name, st.peer, st.remedy)
			continue
		}
		s := &system{load: l, name: st.name}
		if s.work, err = harness.NewWorkdir(o.Dir); err != nil {
			return systems, err
		}
		systems, s.undo = append(systems, s), append(s.undo, s.work.Close)
		if err := st.start(s, ctx); err != nil {
			return systems, fmt.Errorf("%s: %w", s.name, err)
		}
	}
	if len(systems) == 0 {
		return nil, cli.Usage("no system here has one of the words %q in its name", o.Only)
	}
	return systems, nil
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
	var out string
	err = s.serve(ctx, exec.Command(rfs, append([]string{"dev", "--http=", "--dir", s.work.Path("cluster")}, flags...)...), func(log string) error {
		if out = log; !strings.Contains(log, "Ctrl-C") {
			return errors.New("it has not printed its last line")
		}
		return nil
	})
	return out, err
}

func (s *system) startMinIO(ctx context.Context) error {
	if err := s.chooseEndpoint(); err != nil {
		return err
	}
	cmd := exec.Command("minio", "server", "--quiet", "--address", s.URL.Host, s.work.Path("drive{1...6}"))
	cmd.Env = []string{"HOME=" + s.work.Dir, "PATH=" + os.Getenv("PATH"), "MINIO_ROOT_USER=" + s.AccessKey, "MINIO_ROOT_PASSWORD=" + s.SecretKey,
		"MINIO_STORAGE_CLASS_STANDARD=EC:2", "MINIO_UPDATE=off", "MINIO_BROWSER=off",
		"MINIO_ROOTDRIVE_THRESHOLD_SIZE=1"} // else it refuses drives on the disk of /
	return s.serve(ctx, cmd, func(string) error { return s.onBucket("PUT") })
}

func (s *system) startVersity(ctx context.Context) error {
	point := s.work.Path("mnt")
	if err := errors.Join(os.Mkdir(point, 0o755), s.chooseEndpoint()); err != nil {
		return err
	}
	if _, err := s.dev(ctx, "--mount", point); err != nil {
		return err
	}
	cmd := exec.Command("versitygw", "--quiet", "--keep-alive", "--port", s.URL.Host, "posix", point)
	cmd.Env = []string{"ROOT_ACCESS_KEY=" + s.AccessKey, "ROOT_SECRET_KEY=" + s.SecretKey}
	return s.serve(ctx, cmd, func(string) error { return s.onBucket("PUT") })
}

// chooseEndpoint gives a peer a key, and a free port on loopback.
func (s *system) chooseEndpoint() error {
	address, err := harness.FreeAddress()
	s.Endpoint = Endpoint{URL: &url.URL{Scheme: "http", Host: address}, Region: defaultRegion, AccessKey: "bench", SecretKey: rand.Text()}
	return err
}

// serve starts a server, and waits until ready returns nil. ready gets the server's output so far.
func (s *system) serve(ctx context.Context, cmd *exec.Cmd, ready func(log string) error) error {
	server, err := s.work.Serve(filepath.Base(cmd.Path), cmd)
	if err != nil {
		return err
	}
	if err := server.Await(ctx, func() error { return ready(server.Output()) }); err != nil {
		return err
	}
	return s.count(server.Pid())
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

// Usage returns what the system's processes have used so far.
func (s *system) Usage() (harness.Usage, error) { return harness.UsageOf(s.pids) }

// idle waits for the background work of a system that runs on this machine, and returns its usage by then.
func (s *system) idle(ctx context.Context) (harness.Usage, error) {
	if len(s.pids) == 0 {
		return harness.Usage{}, context.Cause(ctx)
	}
	return harness.WaitIdle(ctx, s, 500*time.Millisecond)
}
