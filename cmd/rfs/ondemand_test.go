package main

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"rfs/cmd/internal/admin"
)

// Four nodes on this machine make a cluster for a job. One dies.
func TestOndemand(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	at := func(elem ...string) string { return filepath.Join(append([]string{dir}, elem...)...) }
	for _, d := range []string{"disk", "m"} {
		if err := os.Mkdir(at(d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	s := &story{t: t, env: []string{"TMPDIR=" + t.TempDir(), "SLURM_JOB_ID=4711"}}
	start := []string{"ondemand", "start", "--nodes", "n[1-4]", "--dir", at("disk"), "--mount", at("m", "{node}"), "--launch", "env NODE={node}", "--capacity", "256MiB", "-o", "noexec"}
	s.must(start...)
	defer s.must("ondemand", "stop")
	if out := s.must(start...); !strings.HasPrefix(out, "ec:2+1 on 4 of 4 nodes") {
		t.Errorf("a second start says %q", out)
	}
	s.fails(1, "with other settings", append(slices.Clone(start), "--scheme", "ec:1+1")...)

	var st syscall.Statfs_t
	if err := syscall.Statfs(at("m", "n2"), &st); err != nil || st.Flags&syscall.MS_NOEXEC == 0 {
		t.Errorf("the mount lacks its option: flags %#x, %v", st.Flags, err)
	}

	text := strings.Repeat("result\n", 100_000)
	if err := os.Mkdir(at("m", "n1", "results"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(at("m", "n1", "results", "f"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	kill := func(node string, how syscall.Signal) {
		t.Helper()
		pid, err := os.ReadFile(at("disk", "rfs-ondemand-4711."+node, "lock"))
		if err != nil {
			t.Fatal(err)
		}
		n, err := strconv.Atoi(strings.TrimSpace(string(pid)))
		if err == nil {
			err = syscall.Kill(n, how)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	kill("n4", syscall.SIGKILL)
	if b, err := os.ReadFile(at("m", "n2", "results", "f")); err != nil || string(b) != text {
		t.Errorf("another node reads %d bytes, %v", len(b), err)
	}
	var state admin.OndemandState
	s.until("n4 is down", func() bool {
		if err := json.Unmarshal([]byte(s.must("ondemand", "status", "--json")), &state); err != nil {
			t.Fatal(err)
		}
		return state.Nodes["n4"] == "down"
	})

	s.fails(2, "PATH=DESTINATION", "ondemand", "stop", "--stage-out", "results")
	if err := errors.Join(os.Mkdir(at("m", "n1", "logs"), 0o755), os.WriteFile(at("m", "n1", "logs", "f"), []byte("log"), 0o600)); err != nil {
		t.Fatal(err)
	}
	stop := []string{"ondemand", "stop", "--stage-out", "results=" + at("out"), "--stage-out"}
	// None of these would save the results, so the cluster goes on.
	s.fails(2, "ends with the cluster", append(stop, "logs="+at("m", "n2", "saved"))...)
	s.fails(2, "would both be copied to", append(stop, "logs="+at("out"))...)
	s.fails(2, "one --manifest for each", append(stop, "logs="+at("logs"), "--manifest", at("manifest"))...)
	s.fails(4, "no such file", append(stop, "nothing="+at("logs"))...)
	s.env = append(s.env, "SLURM_STEP_NUM_TASKS=2", "SLURM_PROCID=1") // the command copies everything, also in a step of srun
	s.must(append(stop, "logs="+at("logs"))...)
	if b, err := os.ReadFile(at("logs", "f")); err != nil || string(b) != "log" {
		t.Errorf("the second result has %q, %v", b, err)
	}
	s.fails(1, "nothing is copied", append(stop, "logs="+at("logs"))...)
	if left, err := os.ReadDir(at("disk")); err != nil || len(left) > 0 {
		t.Errorf("a node that was killed leaves %v, %v", left, err)
	}
	if b, err := os.ReadFile(at("out", "f")); err != nil || string(b) != text {
		t.Errorf("%d bytes of the results are staged out, %v", len(b), err)
	}
	s.must(start...)
	for _, n := range []string{"n1", "n2", "n3", "n4"} {
		kill(n, syscall.SIGTERM) // as when the job is cancelled
	}
	lock, err := os.Open(filepath.Join(filepath.Dir(state.Config), "lock"))
	if err != nil {
		t.Fatal(err)
	}
	// The process that keeps the cluster holds the lock until it ends by itself.
	if err := errors.Join(syscall.Flock(int(lock.Fd()), syscall.LOCK_EX), lock.Close()); err != nil {
		t.Fatal(err)
	}
	for _, d := range []string{"disk", "m"} {
		if left, err := os.ReadDir(at(d)); err != nil || len(left) > 0 {
			t.Errorf("%s still has %v, %v", d, left, err)
		}
	}
	s.must("ondemand", "stop")
	s.fails(1, "rfs ondemand start", "ondemand", "status")
}

// Mistakes are found before anything starts.
func TestOndemandMistakes(t *testing.T) {
	t.Setenv("SLURM_JOB_ID", "")
	s := &story{t: t}
	for _, c := range []struct{ says, flags string }{
		{"begins with /", "--nodes a,b --dir disk --mount /m"},
		{"begins with /", "--nodes a,b --dir /disk"},
		{"`rfs dev`", "--nodes a --dir /disk --mount /m"},
		{"ec:2+1 would fit", "--nodes a,b,c --dir /disk --mount /m --scheme ec:8+2"},
		{"{node}", "--nodes a,b --dir /disk --mount /m --launch ssh"},
		{"--launch", "--nodes a,b --dir /disk --mount /m"},
		{"names of hosts", "--nodes a,-b --dir /disk --mount /m"},
		{"given twice", "--nodes a,b --nodes c,d --dir /disk --mount /m"},
		{"--capacity", "--nodes a,b --dir /disk --mount /m --capacity much"},
		{"is not known", "--nodes a,b --dir /disk --mount /m -o fast"},
		{"takes none of", "--nodes a,b --dir /disk --mount /m -o ro -o snapshot=x"},
		{"node list", "--nodes a[ --dir /disk --mount /m"},
	} {
		s.fails(2, c.says, append([]string{"ondemand", "start"}, strings.Fields(c.flags)...)...)
	}
}
