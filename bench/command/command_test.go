package command

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/cli"
	"rfs/internal/host/hosttest"
	"rfs/mount/mounttest"
)

// TestCommands runs the commands that have no test file of their own, with tiny sizes. Each must print its table and
// leave nothing behind. They run as processes, since they need rfs and rfsd, and can then wait for timers in parallel.
func TestCommands(t *testing.T) {
	bin := programDir(t)
	for _, c := range []struct {
		args  string
		needs string // see skipWithout
		rows  int
		row   string // a regular expression for one row, with semicolons between the cells
	}{
		{"past --files 100 --mib 16 --rounds 1", "/dev/fuse", 18, `.rm -r. into the trash;.+s;no trash;.+s;.+`},
		{"heal --sizes 64 --simulate --rate 0 --scheme replica:2 --targets 3", "/dev/fuse", 1, `rfs replica:2;[\d.]+;none;.+s;\d+;simulated;;;`},
		{"broadcast --nodes 3 --mib 1 --files 8 --mbit 1000", "/dev/fuse netns nsenter ip tc", 8, `1 MiB;broadcast;.+s;[\d.]+;[1-9][\d.]+;3;.*`},
		{"sync --files 20 --mib 2 --link-mib 1 --round-trip 10ms", "/dev/fuse /dev/net/tun netns nsenter ip rsync", 15, `2 MiB: first sync;.+ s;;.+ MiB;;`},
		{"cost --transport device --mib 9 --rounds 1", "/dev/fuse", 4, `device;write 1 MiB;[\d.]+;[\d.]+;.+`},
		{"stage --mib 2 --files 8 --jobs 2", "/dev/fuse", 6, `one file of 2 MiB;the first;2.00 MiB;[\d.]+ MiB;.+s`},
		{"disk --only descriptors --shards 100 --shard-size 4k --rounds 1", "", 1, `descriptors;open files;\d+;\d+`},
		{"site --clients 2 --time 100ms --overload 100ms --only idle,commands,changes,start,quota,overload", "", 30, `;sessions that were ended;0`},
		{"growth --sizes 100,200 --clients 1", "", 2, `180;20;(\d+;){6}(-?\d+;){4}.+s`},
		{"mount --only rfs,null --jobs unlink --files 40 --rounds 1", "/dev/fuse", 2, `unlink x4;\d+ /s +\d+ us;\d+ /s +\d+ us`},
	} {
		args := strings.Fields(c.args)
		t.Run(args[0], func(t *testing.T) {
			skipWithout(t, c.needs)
			t.Parallel()
			dir, err := os.MkdirTemp(mounttest.FastDir(), "rfs-")
			mounttest.Check(t, err)
			defer os.RemoveAll(dir)
			var stderr strings.Builder
			if args[0] != "disk" {
				args = append(args, "--dir")
			}
			cmd := exec.Command(bin+"/rfs-bench", append(args, dir, "--markdown")...)
			cmd.Stderr = &stderr
			out, err := cmd.Output()
			if err != nil {
				t.Fatalf("%v: %s", err, &stderr)
			}
			t.Logf("\n%s", out)
			if rows := markdownRows(string(out)); len(rows) != c.rows || !slices.ContainsFunc(rows, regexp.MustCompile("^;"+c.row+";$").MatchString) {
				t.Errorf("want %d rows, and one like %s", c.rows, c.row)
			}
			wantEmpty(t, dir)
		})
	}
}

func TestCommandsRefuseBadNumbers(t *testing.T) {
	for args, want := range map[string]string{
		"transport --size=":   "no size",
		"cost --transport ib": "tcp, roce",
		"heal --rate -2":      "--rate",
		"heal --sizes=":       "--sizes",
		"growth --sizes 1,-1": "--sizes",
		"mount --rounds 0":    "--rounds",

		"disk . --only reed":               "reads",
		"disk . --only scrub --no-payload": "needs payload",
		"disk . --shards 0":                "--shards",
		"disk . --shard-size 5000":         "--shard-size",
		"disk . --formats 3":               "--formats",
		"disk disk.go":                     "no directory",

		"site --only idol":   "idle",
		"site --clients 0":   "--clients",
		"site --links 17":    "--links",
		"site --time 1ms":    "--time",
		"site --beside none": "rfsd",
	} {
		var errs strings.Builder
		root := newRoot()
		root.SetErr(&errs)
		root.SetArgs(strings.Fields(args))
		if code := cli.Execute(t.Context(), root); code != cli.ExitUsage || !strings.Contains(errs.String(), want) {
			t.Errorf("%s: exit %d, want %d and %q: %s", args, code, cli.ExitUsage, want, &errs)
		}
	}
}

// programDir returns a directory with rfs, rfsd and rfs-bench. It builds them unless `make test` has done so.
func programDir(t *testing.T) string {
	if bin := os.Getenv("RFS_TEST_BIN"); bin != "" {
		return bin
	}
	bin := t.TempDir()
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", bin+"/", "rfs/cmd/...")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return bin
}

// markdownRows returns the rows below the header of a table, with semicolons in place of the bars and their padding.
func markdownRows(text string) []string {
	table, _, _ := strings.Cut(strings.TrimSpace(text), "\n\n")
	lines := strings.Split(regexp.MustCompile(` *\| *`).ReplaceAllString(table, ";"), "\n")
	return lines[min(2, len(lines)):]
}

// skipWithout skips a test unless it can use each of the devices and programs. "netns" means network namespaces.
func skipWithout(t *testing.T, needs string) {
	for need := range strings.FieldsSeq(needs) {
		var err error
		switch {
		case need == "netns":
			err = exec.Command("unshare", "--net", "true").Run()
		case need == "/dev/fuse":
			err = hosttest.Mounts()
		case filepath.IsAbs(need):
			err = unix.Access(need, unix.R_OK|unix.W_OK)
		default:
			_, err = exec.LookPath(need)
		}
		if err != nil {
			t.Skipf("it needs %s: %v", need, err)
		}
	}
}
