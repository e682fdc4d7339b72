package node

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
)

// testLog returns a log that is shown if RFS_TEST_LOG is set.
func testLog(t *testing.T) *slog.Logger {
	if os.Getenv("RFS_TEST_LOG") != "" {
		return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return slog.New(slog.DiscardHandler)
}

// startDev starts a cluster on a simulated network. Without o.Dir its disks are in memory.
func startDev(t *testing.T, o DevOptions) *DevCluster {
	t.Helper()
	o.Log = testLog(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	d, err := Dev(config.WithSockets(ctx, simnet.Steady()), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return d
}

func connectFS(t *testing.T, d *DevCluster) *client.FS {
	t.Helper()
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	fs, err := c.Files(t.Context())
	if err != nil {
		t.Fatal(errors.Join(err, c.Close()))
	}
	t.Cleanup(func() {
		if err := errors.Join(fs.Close(context.Background()), c.Close()); err != nil {
			t.Errorf("close the client: %v", err)
		}
	})
	return fs
}

// small are the options of a cluster with little data.
var small = DevOptions{Slots: 8, Unit: 64 << 10, Cell: 16 << 10, Capacity: 256 << 20}

// onFiles returns small with its data in real files.
func onFiles(t *testing.T) DevOptions {
	o := small
	o.Dir = t.TempDir()
	return o
}

// Two of seven targets are lost at once, and all files can be read. The targets come
// back and get in sync.
func TestDevLosesTwoTargets(t *testing.T) { synctest.Test(t, testDevLosesTwoTargets) }

func testDevLosesTwoTargets(t *testing.T) {
	d := startDev(t, small)
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	stopTargets(t, d, 0, 3)
	mustRead(t, fs, "/one", one)
	startTargets(t, d, 0, 3)
	mustRead(t, connectFS(t, d), "/one", one)
}

// One target is lost and drained; then another is lost. With the five targets that are
// left, all files can be read and written. The second target comes back and gets in sync.
func TestDevReplacesATarget(t *testing.T) { synctest.Test(t, testDevReplacesATarget) }

func testDevReplacesATarget(t *testing.T) {
	d := startDev(t, small)
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	stopTargets(t, d, 0)
	if err := d.Replace(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	stopTargets(t, d, 3)
	mustRead(t, fs, "/one", one)
	two := writeRandom(t, fs, "/two", 1<<20)
	mustRead(t, fs, "/two", two)
	startTargets(t, d, 3)
	other := connectFS(t, d)
	mustRead(t, other, "/one", one)
	mustRead(t, other, "/two", two)
}

func stopTargets(t *testing.T, d *DevCluster, which ...int) {
	t.Helper()
	for _, i := range which {
		if err := d.StopTarget(i); err != nil {
			t.Fatal(err)
		}
	}
	n := 0
	for i := range d.targets {
		if d.Target(i) != nil {
			n++
		}
	}
	if err := d.WaitUp(t.Context(), n); err != nil {
		t.Fatal(err)
	}
}

func startTargets(t *testing.T, d *DevCluster, which ...int) {
	t.Helper()
	for _, i := range which {
		if err := d.StartTarget(t.Context(), i); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.WaitSynced(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func writeRandom(t *testing.T, fs *client.FS, path string, n int) []byte {
	t.Helper()
	data := make([]byte, n)
	_, _ = rand.Read(data)
	f, err := fs.CreatePath(t.Context(), path, attr.CreateSpec{Mode: 0o644, Excl: true}, client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(t.Context(), data, 0); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Sync(t.Context()), f.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	return data
}

func mustRead(t *testing.T, fs *client.FS, path string, want []byte) {
	t.Helper()
	f, err := fs.OpenPath(t.Context(), path, client.OpenRead)
	if err != nil {
		t.Fatal(err)
	}
	have := make([]byte, len(want)+1)
	n, err := f.ReadAt(t.Context(), have, 0)
	if !errors.Is(err, io.EOF) || !bytes.Equal(have[:n], want) {
		t.Fatalf("%s: read %d bytes, %v; want the %d that were written", path, n, err, len(want))
	}
	if err := f.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}
