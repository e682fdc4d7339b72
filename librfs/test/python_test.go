package test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// python runs the tests of the Python module, and its example.
func (b *bench) python(t *testing.T) {
	const python = "/usr/bin/python3" // scripts/deps.sh installs NumPy for this one
	if *sanitize || exec.Command(python, "-c", "import importlib.util as u; exit(not u.find_spec('numpy'))").Run() != nil {
		t.Skip("Python has no NumPy (scripts/deps.sh test installs it), or no sanitizers")
	}
	for _, pattern := range []string{"../python/*", "../python/rfs/*", "../../examples/python/*"} {
		sources, _ := filepath.Glob(pattern)
		for _, name := range sources {
			_, _ = os.Stat(name) // see build
		}
	}
	command := func(args ...string) *exec.Cmd {
		cmd := exec.Command(python, args...)
		cmd.Env = append(os.Environ(), "MOUNTED="+b.a, "LD_LIBRARY_PATH="+b.prefix+"/lib", "PYTHONPATH=../python", "PYTHONDONTWRITEBYTECODE=1", "OPENBLAS_NUM_THREADS=1")
		return cmd
	}
	run(t, command("-m", "unittest", "test_rfs"))
	const want = "way: the ring\n2000 images with the mean label 4.50, "
	if got := run(t, command("../../examples/python/loader.py", b.a+"/images")); !strings.HasPrefix(got, want) {
		t.Errorf("the example says %q, want %q", got, want)
	}
}
