package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"rfs/internal/base/testseed"
)

// A pythonProgram prints results that need the libraries of its packages, and then the directories of these packages.
type pythonProgram struct{ source, results string }

// arrays imports some 100 modules.
var arrays = pythonProgram{`
import numpy
print(numpy.convolve([1, 2], [1, 1]), numpy.linalg.det(numpy.eye(2)))
print(numpy.__path__[0])
`, "[1 3 2] 1.0"}

// science imports some 1 500 modules, from packages with 10^4 files.
var science = pythonProgram{`
import numpy, pandas, scipy.signal, scipy.stats, sympy
x = sympy.Symbol("x")
print(sympy.diff(x**3, x), pandas.Series([1, 2, 3]).sum(), scipy.stats.norm.cdf(0), scipy.signal.convolve([1, 2], [1, 1]))
print(*(m.__path__[0] for m in (numpy, pandas, scipy, sympy)))
`, "3*x**2 6 0.5 [1 3 2]"}

// python installs an environment on one client as conda does: it copies the packages, and links their files into the
// environment. Then four other clients start a program from it at once.
func python(t *testing.T, dir string) {
	program := testseed.Steps(arrays, science)
	took := func(what string, f func()) {
		begin := time.Now()
		f()
		t.Logf("| %s | %.1f s |", what, time.Since(begin).Seconds())
	}
	// start returns the results of the program, and the directories of its packages.
	start := func(env string) (results string, packages []string) {
		out, err := try(t, "/", "env", "PYTHONPATH="+env, "/usr/bin/python3", "-B", "-c", program.source)
		results, paths, _ := strings.Cut(out, "\n")
		if err != nil {
			t.Errorf("python3: %v; scripts/deps.sh test installs its packages\n%s", err, out)
		}
		return results, strings.Fields(paths)
	}
	want, packages := start("")
	if want != program.results {
		t.Fatalf("from the local disk: %s", want)
	}
	took("`cp -a` of the packages", func() { quiet(t, dir, "cp", append([]string{"-a", "-t", mkdir(t, dir, "pkgs")}, packages...)...) })
	took("`cp -al` into the environment", func() { quiet(t, dir, "cp", "-al", "pkgs", "env") })

	rfs := filepath.Join(os.Getenv("RFS_BIN"), "rfs")
	var envs []string
	for _, name := range []string{"a", "b", "c", "d"} {
		point := mkdir(t, t.TempDir(), name)
		run(t, ".", rfs, "mount", "--background", "--config", filepath.Join(dir, "../../client.toml"), point)
		defer run(t, ".", rfs, "umount", point)
		envs = append(envs, filepath.Join(point, filepath.Base(dir), "env"))
	}
	startAll := func(when string, envs []string) {
		took(when, func() {
			var starts sync.WaitGroup
			for _, env := range envs {
				starts.Go(func() {
					if got, from := start(env); got != want || !strings.HasPrefix(strings.Join(from, " "), env) {
						t.Errorf("%s: the program prints %s, with the packages %v", env, got, from)
					}
				})
			}
			starts.Wait()
		})
	}
	startAll("four starts at once from the local disk", make([]string, len(envs)))
	startAll("first start on four clients at once", envs)
	startAll("second start", envs)

	// The readers see a change through the file's other name at once.
	quiet(t, dir, "sh", "-c", "echo 'print(end=\"changed \")' >>pkgs/numpy/__init__.py")
	if got, _ := start(envs[0]); got != "changed "+want {
		t.Errorf("after a change the program prints %s", got)
	}
	took("`rm -r` of both", func() { quiet(t, dir, "rm", "-r", "env", "pkgs") })
}
