package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"rfs/cmd/internal/mountd"
)

// A mount in the background that dies leaves the last words of the Go runtime in its log.
func TestCrashOfAMountIsLogged(t *testing.T) {
	dir := t.TempDir()
	log, pipe := filepath.Join(dir, "crash.log"), filepath.Join(dir, "client.toml")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), testBinary, "mount", "--config", pipe, "-o", "log="+log, "--", dir)
	cmd.Env = append(os.Environ(), mountd.ReadyFD+"=4")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w, err := os.OpenFile(pipe, os.O_WRONLY, 0) // returns when the process reads its configuration, for which it then waits
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	_ = cmd.Process.Signal(syscall.SIGQUIT) // the runtime ends the process as after a panic
	_ = cmd.Wait()
	if text, err := os.ReadFile(log); err != nil || !bytes.Contains(text, []byte("SIGQUIT")) || !bytes.Contains(text, []byte("goroutine ")) {
		t.Errorf("the log has %q, %v", text, err)
	}
}
