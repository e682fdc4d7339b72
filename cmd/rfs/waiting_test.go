package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"rfs/cmd/internal/staging"
	"rfs/internal/cli"
	"rfs/internal/config"
)

// firstLine ends a command when it has printed something.
type firstLine struct {
	bytes.Buffer
	stop context.CancelFunc
}

func (w *firstLine) Write(b []byte) (int, error) {
	defer w.stop()
	return w.Buffer.Write(b)
}

// A command that waits prints the address that it tries and the reason why that fails.
func TestWaitingIsExplained(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	key := filepath.Join(dir, "cluster.key")
	if err := config.NewIdentity().Write(key); err != nil {
		t.Fatal(err)
	}
	// A port that is bound and does not listen refuses connections, and no other test can get it.
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(fd)
	err = syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	bound, nerr := syscall.Getsockname(fd)
	if err != nil || nerr != nil {
		t.Fatal(err, nerr)
	}
	closed := fmt.Sprint("127.0.0.1:", bound.(*syscall.SockaddrInet4).Port)
	path := filepath.Join(dir, "client.toml")
	for _, tt := range []struct{ meta, says string }{
		{closed, closed + ": connect: connection refused (is rfsd running there?)"},
		{"unix:" + dir + "/nothing", "no rfsd on this host serves that socket"},
	} {
		if err := os.WriteFile(path, []byte("meta = ['"+tt.meta+"']\nkey_file = '"+key+"'\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, command := range []string{"ls /", "mount " + dir, "pool ls"} {
			ctx, stop := context.WithCancel(t.Context())
			w := &firstLine{stop: stop}
			root := newRoot()
			root.SetErr(w)
			root.SetArgs(append(strings.Fields(command), "--config", path))
			if code := cli.Execute(ctx, root); code == 0 {
				t.Errorf("rfs %s: done without a server", command)
			}
			if text := w.String(); !strings.Contains(text, tt.says) || !strings.Contains(text, "keeps trying") {
				t.Errorf("rfs %s said %q; want %q", command, text, tt.says)
			}
			stop()
		}
	}
}

// A user in a job can copy files out of the mounted space without the cluster's key, however long that takes.
func TestStagingInAJobNeedsNoCluster(t *testing.T) {
	t.Setenv("RFS_CONFIG", filepath.Join(t.TempDir(), "client.toml"))
	if err := os.WriteFile(os.Getenv("RFS_CONFIG"), []byte("meta = ['127.0.0.1:1']\nkey_file = '/nothing'\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv(staging.JobDir, t.TempDir())
	t.Setenv(staging.CopierEnv, "1")
	o := &options{}
	for name, waits := range map[string]bool{"stage-in": false, "stage-out": false, "ls": true} {
		c, _, err := newJob(o).Find([]string{name})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := o.jobConfigOf(c, nil); (err == nil) != waits {
			t.Errorf("rfs job %s explains why it waits for the cluster: %v", name, err == nil)
		}
	}
}
