package rfsclient_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"testing"

	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/rfsclient"
)

// shared is the cluster of the examples, and of the tests that do it no harm. $RFS_CONFIG names it.
var shared *node.DevCluster

func TestMain(m *testing.M) {
	if os.Getenv("RFS_TEST_ROLE") != "" { // the process that serves the mounts of TestRing
		mounttest.Main(m, nil)
	}
	var err error
	if shared, err = node.Dev(context.Background(), small()); err != nil {
		log.Fatal(err)
	}
	defer shared.Close()
	os.Setenv("RFS_CONFIG", filepath.Join(shared.Dir(), "client.toml"))
	os.WriteFile(os.Getenv("RFS_CONFIG"), configOf(shared, ""), 0o600)
	m.Run()
}

func small() node.DevOptions {
	return node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4, Unit: 256 << 10}
}

func newCluster(t *testing.T, o node.DevOptions) *node.DevCluster {
	t.Helper()
	dev, err := node.Dev(t.Context(), o)
	check(t, err)
	t.Cleanup(func() { dev.Close() })
	return dev
}

func configOf(dev *node.DevCluster, more string) []byte {
	cfg := dev.ClientConfig()
	return fmt.Appendf(nil, "meta = [%q]\nkey_file = %q\n%s\n", cfg.Meta[0], cfg.KeyFile, more)
}

func configFile(t *testing.T, text []byte) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "client.toml")
	check(t, os.WriteFile(name, text, 0o600))
	return name
}

// connect returns a client that the test may close itself.
func connect(t *testing.T, dev *node.DevCluster) *rfsclient.Client {
	t.Helper()
	c, err := rfsclient.Open(configFile(t, configOf(dev, "")))
	check(t, err)
	t.Cleanup(func() {
		if err := c.Close(); !errors.Is(err, fs.ErrClosed) {
			check(t, err)
		}
	})
	return c
}

// newDir makes a directory that no other test or run has.
func newDir(t *testing.T, c *rfsclient.Client) string {
	t.Helper()
	dir := filepath.Base(filepath.Dir(t.TempDir()))
	check(t, c.Mkdir(dir, 0o777))
	return dir
}

// begin creates a file and writes to it, and leaves it open.
func begin(t *testing.T, c *rfsclient.Client, name, text string) *rfsclient.File {
	t.Helper()
	f, err := c.Create(name)
	check(t, err)
	_, err = f.Write([]byte(text))
	check(t, err)
	return f
}

func put(t *testing.T, c *rfsclient.Client, name, text string) {
	t.Helper()
	check(t, begin(t, c, name, text).Close())
}

func content(t *testing.T, c *rfsclient.Client, name, want string) {
	t.Helper()
	got, err := fs.ReadFile(c.FS(), name)
	check(t, err)
	if string(got) != want {
		t.Errorf("%s has %d bytes, %.40q; want %d, %.40q", name, len(got), got, len(want), want)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func fails(t *testing.T, what string, err error, want ...error) {
	t.Helper()
	for _, w := range want {
		if !errors.Is(err, w) {
			t.Errorf("%s: %v, want %q", what, err, w)
		}
	}
}

func errOf[T any](_ T, err error) error { return err }
