package cluster

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"rfs/mount/mounttest"
)

var files = flag.Int("files", 500, "how many files TestPrograms puts into one directory")

// programTimeout bounds the run of each program. Programs take seconds, and some milliseconds for each file.
func programTimeout() time.Duration {
	return 10*time.Minute + time.Duration(*files)*50*time.Millisecond
}

// run runs a program in a directory and returns what it printed.
func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	out, err := try(t, dir, program, args...)
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return out
}

func try(t *testing.T, dir, program string, args ...string) (string, error) {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatalf("%s is missing: install it with scripts/deps.sh test", program)
	}
	ctx, cancel := context.WithTimeout(t.Context(), programTimeout())
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_SYSTEM=/dev/null", "LC_ALL=C",
		"GIT_AUTHOR_NAME=test", "GIT_AUTHOR_EMAIL=test@localhost", "GIT_COMMITTER_NAME=test", "GIT_COMMITTER_EMAIL=test@localhost")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// quiet runs a program that must print nothing.
func quiet(t *testing.T, dir, program string, args ...string) {
	t.Helper()
	if out := run(t, dir, program, args...); strings.TrimSpace(out) != "" {
		t.Errorf("%s %s: %s", program, strings.Join(args, " "), out)
	}
}

// tree returns a source tree from the Go toolchain, which every machine with Go has.
func tree(t *testing.T, name string) string {
	return filepath.Join(strings.TrimSpace(run(t, ".", "go", "env", "GOROOT")), "src", name)
}

func mkdir(t *testing.T, elem ...string) string {
	t.Helper()
	dir := filepath.Join(elem...)
	mounttest.Check(t, os.MkdirAll(dir, 0o755))
	return dir
}

// TestPrograms runs real programs on the mount. Its last part reads the files of the
// earlier parts while two targets are down.
func TestPrograms(t *testing.T) {
	m := start(t)
	dir, err := os.MkdirTemp(mounted("."), "programs")
	mounttest.Check(t, err)
	for _, part := range []struct {
		name string
		f    func(*testing.T, string)
	}{{"git", git}, {"make", build}, {"python", python}, {"rsync", copies}, {"fio", fio}, {"sqlite", sqlite}, {"files", manyFiles}} {
		t.Run(part.name, func(t *testing.T) { part.f(t, dir) })
	}
	t.Run("two targets lost", func(t *testing.T) { m.loseTwo(t, dir) })
}

func git(t *testing.T, dir string) {
	src := t.TempDir()
	run(t, src, "git", "init", "-q", "-b", "main")
	for i := range 3 {
		for j := range 20 {
			path := filepath.Join(mkdir(t, src, fmt.Sprint("d", j%4)), fmt.Sprint("f", j))
			mounttest.Check(t, os.WriteFile(path, bytes.Repeat([]byte(fmt.Sprintln("line", i, j)), 1+j*j*i), 0o644))
		}
		run(t, src, "git", "add", "-A")
		run(t, src, "git", "commit", "-qm", fmt.Sprint("change ", i))
	}
	run(t, dir, "git", "clone", "-q", "file://"+src, "clone")
	clone := filepath.Join(dir, "clone")
	run(t, clone, "git", "fsck", "--full", "--strict")
	quiet(t, clone, "git", "status", "--porcelain")
	mounttest.Check(t, os.WriteFile(filepath.Join(clone, "new"), []byte("made on the mount\n"), 0o644))
	run(t, clone, "git", "add", "-A")
	run(t, clone, "git", "commit", "-qm", "on the mount")
	run(t, clone, "git", "gc", "-q")
	run(t, clone, "git", "fsck", "--full", "--strict")
	quiet(t, clone, "git", "status", "--porcelain")
}

// zstdModule has the C source of zstd. Only a build with cgo downloads it.
const zstdModule = "github.com/DataDog/zstd"

// build unpacks and compiles a C project: zstd.
func build(t *testing.T, dir string) {
	module := strings.TrimSpace(run(t, ".", "go", "list", "-m", "-f", "{{.Dir}}", zstdModule))
	run(t, dir, "tar", "-C", module, "-cf", "zstd.tar", "--mode=u+w", "--exclude=*.go", "--exclude=zstd_v0*", ".")
	src := mkdir(t, dir, "zstd")
	run(t, src, "tar", "-xpf", "../zstd.tar")
	quiet(t, src, "tar", "--compare", "--mode=u+w", "-f", "../zstd.tar")
	for _, name := range []string{"Makefile", "roundtrip.c"} {
		quiet(t, ".", "cp", filepath.Join("testdata/zstd", name), src)
	}
	run(t, src, "make", "-j2")
	run(t, src, filepath.Join(src, "roundtrip"), "zstd_compress.c")
	if out := run(t, src, "make"); !strings.Contains(out, "up to date") {
		t.Errorf("make again, although nothing changed: %s", out)
	}
}

func copies(t *testing.T, dir string) {
	src := tree(t, "archive")
	quiet(t, dir, "rsync", "-ac", src+"/", "copied/")
	back := t.TempDir()
	quiet(t, dir, "rsync", "-ac", "copied/", back)
	quiet(t, dir, "rsync", "-acn", "--itemize-changes", src+"/", back)
	quiet(t, dir, "diff", "-r", src, back)
	quiet(t, dir, "cp", "-a", "copied", "twice") // from the mount to itself: copy_file_range
	quiet(t, dir, "diff", "-r", "copied", "twice")
	quiet(t, dir, "rm", "-r", "twice")
}

// fioArgs returns the arguments for a fio job that writes its own files and verifies them.
func fioArgs(name, rw, size string, more ...string) []string {
	return append([]string{
		"--name=" + name, "--rw=" + rw, "--size=" + size, "--verify=crc32c", "--verify_fatal=1",
		"--do_verify=1", "--ioengine=psync", "--fallocate=none", "--output-format=terse", "--randseed=7",
	}, more...)
}

func fio(t *testing.T, dir string) {
	run(t, dir, "fio", fioArgs("sequential", "write", "64M", "--bs=1M", "--end_fsync=1")...)
	run(t, dir, "fio", fioArgs("random", "randwrite", "2M", "--bs=4k", "--numjobs=4")...)
	run(t, dir, "fio", fioArgs("mixed", "randwrite", "16M", "--bssplit=4k/30:16k/30:128k/30:1M/10", "--numjobs=4")...)
	run(t, dir, "fio", fioArgs("odd", "write", "4M", "--bs=5000", "--fsync=100")...)
}

const fill = `CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT UNIQUE);
WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n+1 FROM c WHERE n < 5000) INSERT INTO t(v) SELECT hex(n*7919) || '-' || n FROM c;
CREATE INDEX i ON t(v);
UPDATE t SET v = v || 'x' WHERE id % 3 = 0;
DELETE FROM t WHERE id % 5 = 0;
`

func sqlite(t *testing.T, dir string) {
	for _, mode := range []string{"wal", "delete"} {
		db := "db." + mode
		if got := strings.TrimSpace(run(t, dir, "sqlite3", db, "PRAGMA journal_mode="+mode)); got != mode {
			t.Errorf("the journal mode is %q, want %q: are shared mappings missing?", got, mode)
		}
		run(t, dir, "sqlite3", db, fill)
		var writers sync.WaitGroup
		for w := range 3 {
			writers.Go(func() {
				for i := range 5 {
					insert := fmt.Sprintf("BEGIN IMMEDIATE; INSERT INTO t(v) VALUES('w%d-%d'); COMMIT;", w, i)
					if out, err := try(t, dir, "sqlite3", "-cmd", ".timeout 60000", db, insert); err != nil {
						t.Errorf("%s: %v: %s", insert, err, out)
					}
				}
			})
		}
		writers.Wait()
		integrity(t, dir, db)
	}
}

func integrity(t *testing.T, dir, db string) {
	t.Helper()
	if got := strings.TrimSpace(run(t, dir, "sqlite3", "-cmd", ".timeout 60000", db, "PRAGMA integrity_check; SELECT count(*) FROM t;")); got != "ok\n4015" {
		t.Errorf("%s: %s, want ok and 4015 rows", db, got)
	}
}

// manyFiles has several processes create files in one directory, lists the files and removes them.
func manyFiles(t *testing.T, dir string) {
	many := mkdir(t, dir, "many")
	for _, step := range []string{
		"seq %d | xargs -P 8 -n 250 touch",
		"seq %d | sort | cmp - <(ls)",
		"test $(find . -type f -empty | wc -l) = %d",
		"seq %d | xargs -P 8 -n 250 rm",
	} {
		begin := time.Now()
		quiet(t, many, "bash", "-o", "pipefail", "-c", strings.ReplaceAll(step, "%d", fmt.Sprint(*files)))
		t.Logf("%v: %s", time.Since(begin).Round(time.Millisecond), step)
	}
	mounttest.Check(t, os.Remove(many))
}

// loseTwo kills two targets, the most that the pool survives, the first of them while fio writes. Then it reads all files.
func (m *machines) loseTwo(t *testing.T, dir string) {
	var writer sync.WaitGroup
	writer.Go(func() {
		if out, err := try(t, dir, "fio", fioArgs("degraded", "write", "48M", "--bs=256k", "--rate=24M")...); err != nil {
			t.Errorf("fio: %v\n%s", err, out)
		}
	})
	mounttest.Eventually(t, "fio writes", func() bool {
		st, err := os.Stat(filepath.Join(dir, "degraded.0.0"))
		return err == nil && st.Size() > 8<<20
	})
	m.do("kill", "store2")
	writer.Wait()
	quiet(t, dir, "cp", "-a", "copied", "copied degraded")
	m.do("kill", "store5")
	run(t, dir, "fio", fioArgs("sequential", "read", "64M", "--bs=1M")...)
	run(t, dir, "fio", fioArgs("degraded", "read", "48M", "--bs=256k")...)
	run(t, filepath.Join(dir, "clone"), "git", "fsck", "--full", "--strict")
	quiet(t, dir, "diff", "-r", "copied", "copied degraded")
	m.restart("store2", "store5")
	integrity(t, dir, "db.wal")
	integrity(t, dir, "db.delete")
	quiet(t, dir, "diff", "-r", tree(t, "archive"), "copied degraded")
	quiet(t, dir, "rm", "-r", "clone", "zstd", "copied", "copied degraded")
}
