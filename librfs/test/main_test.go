package test

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"rfs/mount/mounttest"
)

var sanitize = flag.Bool("sanitize", false, "build the libraries and the programs with AddressSanitizer and UndefinedBehaviorSanitizer")

func TestMain(m *testing.M) { mounttest.Main(m, nil) }

// build installs the libraries, and builds the programs against them by pkg-config. It returns the prefix.
func build(t *testing.T) string {
	t.Helper()
	for _, tool := range []string{"make", "cc", "pkg-config"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
	for _, pattern := range []string{"../*", "testdata/*", "../../examples/librfs/*"} {
		sources, _ := filepath.Glob(pattern)
		for _, name := range sources {
			_, _ = os.Stat(name) // go test caches a result until a file changes that the test itself has looked at
		}
	}
	prefix, flags := t.TempDir(), "-O0"
	if *sanitize {
		flags = "-O1 -g -fsanitize=address,undefined -fno-sanitize-recover=all"
	}
	run(t, exec.Command("sh", "-ec", `
		make -s -C .. install OUT="$0/out" PREFIX="$0" CFLAGS="$1"
		cc="cc $1 -Wall -Wextra -Werror -Wno-deprecated-declarations -pthread"
		rfs="$(PKG_CONFIG_PATH="$0/lib/pkgconfig" pkg-config --cflags --libs rfs) -Wl,-rpath,$0/lib"
		$cc -o "$0/preload" testdata/preload.c
		$cc -o "$0/library" testdata/library.c $rfs
		$cc -o "$0/sample" ../../examples/librfs/sample.c $rfs`, prefix, flags))
	return prefix
}

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// A bench has the built programs, and two mounts of one cluster.
type bench struct {
	prefix string
	server *mounttest.Server
	a, b   string
}

// command returns a command that runs in a new directory below root. $OTHER is another on the second mount, and $LOCAL a local one.
func (b *bench) command(t *testing.T, root string, env []string, args ...string) *exec.Cmd {
	t.Helper()
	dir, err := os.MkdirTemp(root, "")
	mounttest.Check(t, err)
	other, err := os.MkdirTemp(b.b, "")
	mounttest.Check(t, err)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Env = append(append(os.Environ(), "OTHER="+other, "LOCAL="+t.TempDir(), "ASAN_OPTIONS=verify_asan_link_order=0:detect_leaks=0:use_sigaltstack=0"), env...)
	return cmd
}

func (b *bench) preload(more ...string) []string {
	return append(more, "LD_PRELOAD="+b.prefix+"/lib/librfs-preload.so")
}
