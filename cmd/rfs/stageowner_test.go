package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"rfs/cmd/internal/staging"
	"rfs/internal/cli"
	"rfs/internal/host/hosttest"
)

const oldManifest = `{"path":".","type":"dir","mode":"0755"}`

func TestAManifestGoesIfTheSpaceIsMissing(t *testing.T) {
	dir := t.TempDir()
	manifest := filepath.Join(dir, "manifest")
	t.Setenv(staging.JobDir, filepath.Join(dir, "jobs", "7"))
	t.Setenv(staging.CopierEnv, map[bool]string{true: "1"}[os.Geteuid() == 0])
	for code, args := range map[int][]string{
		cli.ExitNotFound: {"job", "stage-out", "5", ".", dir + "/to"},
		cli.ExitError:    {"ondemand", "stop", "--name", "none", "--stage-out", "results=" + dir + "/to"},
	} {
		if err := os.WriteFile(manifest, []byte(oldManifest), 0o644); err != nil {
			t.Fatal(err)
		}
		if have, _, out := (&story{t: t}).rfs(append(args, "--manifest", manifest)...); have != code || fileExists(manifest) {
			t.Errorf("%v: exit code %d, want %d; the manifest exists: %v: %s", args, have, code, fileExists(manifest), out)
		}
	}
}

// Root stages for the owner of a space. Whatever ends the command also ends the copy and the mount.
func TestStagingByRoot(t *testing.T) {
	hosttest.Needs(t, hosttest.RootMounts)
	dir := t.TempDir()
	exe, holes := filepath.Join(dir, "rfs"), filepath.Join(dir, "holes") // the owner can reach neither the test's program nor its directory
	program, err := os.ReadFile("/proc/self/exe")
	if err := errors.Join(err, os.WriteFile(exe, program, 0o755), os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755),
		os.WriteFile(holes, nil, 0o644), os.Truncate(holes, 4<<40)); err != nil {
		t.Fatal(err)
	}
	t.Parallel() // only now: a process that another test starts could inherit exe while it is open for writing
	s, _ := newStory(t, smallCluster)
	s.must("job", "create", "1", "--owner", "1234:1234")
	s.must("job", "create", "roots", "--owner", "0:0")
	sudo := func(name string, args ...string) *exec.Cmd {
		c := exec.CommandContext(t.Context(), name, args...)
		c.Env = append(os.Environ(), "RFS_CONFIG="+s.config, "SUDO_COMMAND="+exe+" job", "SUDO_UID=64030")
		return c
	}

	out, err := sudo(exe, "job", "stage-in", "--", "roots", s.config, ".").CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("never copies as root")) {
		t.Errorf("a space of root, under sudo: %v: %s", err, out)
	}
	out, err = sudo(exe, "job", "stage-out", "--", "1", "--help", "--json").CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("/jobs/1/--help: no such file")) {
		t.Errorf("paths that look like flags: %v: %s", err, out)
	}

	manifest := filepath.Join(dir, "manifest")
	for _, c := range []struct {
		text, sudoUID string
		stays         bool
	}{{oldManifest, "0", false}, {oldManifest, "64030", true}, {"root:x:0:0", "0", true}} {
		cmd := sudo(exe, "job", "stage-out", "none", ".", dir, "--manifest", manifest)
		cmd.Env = append(cmd.Env, "SUDO_UID="+c.sudoUID)
		if err := os.WriteFile(manifest, []byte(c.text), 0o644); err != nil {
			t.Fatal(err)
		}
		out, _ := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != cli.ExitNotFound || fileExists(manifest) != c.stays ||
			bytes.Contains(out, []byte("an earlier run")) != (c.stays && c.text == oldManifest) {
			t.Errorf("a job without a space, %+v: %v, the manifest exists: %v: %s", c, cmd.ProcessState, fileExists(manifest), out)
		}
	}

	for victim, script := range map[string]string{"rfs": `exec "$@"`, "sudo": `"$@"; exit`} {
		c := sudo("sh", "-c", script, "sh", exe, "job", "stage-in", "1", holes, victim)
		output, err := c.StdoutPipe()
		if err := errors.Join(err, c.Start()); err != nil {
			t.Fatal(err)
		}
		s.until(victim+" begins to copy", func() bool {
			_, names, _ := s.rfs("ls", "/jobs/1/"+victim)
			return strings.Contains(names, ".rfs-part-")
		})
		_ = c.Process.Signal(syscall.SIGKILL)
		_, _ = io.Copy(io.Discard, output) // until the copying process has ended, too
		_ = c.Wait()
		s.until("the space is unmounted after the end of "+victim, func() bool { return strings.Contains(s.must("job", "show", "1"), "mounted by 0 clients") })
	}
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
