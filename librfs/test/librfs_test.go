package test

import (
	"bufio"
	"bytes"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"rfs/mount/mounttest"
)

const eager, debug = "RFS_PRELOAD_EAGER=1", "RFS_PRELOAD_DEBUG=1"

func TestC(t *testing.T) {
	b := &bench{}
	b.server, b.a = mounttest.Shared(t)
	b.b, b.prefix = b.server.Mount(t, "second", ""), build(t)
	for _, name := range []string{"calls", "buffers", "batch", "mixed_batch"} {
		t.Run(name, func(t *testing.T) { run(t, b.command(t, b.a, nil, b.prefix+"/library", name)) })
	}
	for _, name := range []string{"forms", "twin", "reuse", "doubtful", "closes", "forks", "threads", "signals", "streams", "cached_pages", "races"} {
		t.Run(name, func(t *testing.T) { run(t, b.command(t, b.a, b.preload(eager), b.prefix+"/preload", name)) })
	}
	t.Run("warm_up", func(t *testing.T) { run(t, b.command(t, b.a, b.preload(), b.prefix+"/preload", "warm_up")) })
	t.Run("both libraries, polling", func(t *testing.T) {
		run(t, b.command(t, b.a, b.preload(eager, "RFS_POLL_US=50"), b.prefix+"/library", "calls"))
	})
	t.Run("short calls", b.shortCalls)
	t.Run("fall back", b.fallBack)
	t.Run("example", b.example)
	t.Run("debug", b.debug)
	t.Run("programs", b.programs)
	t.Run("python", b.python)
	t.Run("dead mount", b.deadMount)
}

// shortCalls wants the ring tried for writes, whichever way wins, and never for reads that the page cache takes.
func (b *bench) shortCalls(t *testing.T) {
	run(t, b.command(t, b.a, b.preload(), b.prefix+"/preload", "short_calls"))
	out := run(t, b.command(t, b.a, b.preload(debug), b.prefix+"/preload", "short_calls"))
	if !regexp.MustCompile(`(?s)from its page cache.*by ring: read 0 bytes, wrote [1-9]`).MatchString(out) {
		t.Errorf("the library says\n%s", out)
	}
}

func (b *bench) fallBack(t *testing.T) {
	for why, root := range map[string]string{
		"not on a mount": t.TempDir(),
		"noring":         b.server.Mount(t, "noring", "noring"),
		"limit":          b.server.Mount(t, "limited", "ring_memory=1M"),
	} {
		run(t, b.command(t, root, []string{"WHY=" + why}, b.prefix+"/library", "fall_back"))
	}
	if os.Geteuid() == 0 {
		cmd := b.command(t, b.a, []string{"WHY=network namespace"}, b.prefix+"/library", "fall_back")
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET}
		run(t, cmd)
	}
}

func (b *bench) example(t *testing.T) {
	mounttest.Check(t, os.WriteFile(b.a+"/ones", bytes.Repeat([]byte{1}, 1<<20), 0o600))
	if got, want := run(t, b.command(t, b.a, nil, b.prefix+"/sample", b.b+"/ones")), "read 1048576 bytes, whose mean is 1.00\n"; got != want {
		t.Errorf("the example says %q, want %q", got, want)
	}
}

func (b *bench) debug(t *testing.T) {
	if *sanitize {
		t.Skip("the tools are not built with the sanitizers")
	}
	out := run(t, b.command(t, b.a, b.preload(debug), "sh", "-ec", `
		dd if=/dev/zero of=f bs=1M count=10 status=none; echo a >>f; echo b >>f; RFS_PRELOAD_EAGER=1 dd if=f of=/dev/null bs=1M status=none; echo c >"$LOCAL/f"`))
	got := regexp.MustCompile(`rfs-preload: |\[\d+\]|/.*/`).ReplaceAllString(out, "")
	want := `dd: f goes through FUSE: calls that move more than 32 KiB are no faster by ring
dd: by ring: read 0 bytes, wrote 0; through FUSE: read 0 bytes, wrote 10485760
sh: f goes through FUSE: the file is open for appending
dd: by ring: read 10485764 bytes, wrote 0; through FUSE: read 0 bytes, wrote 0
sh: by ring: read 0 bytes, wrote 0; through FUSE: read 0 bytes, wrote 4
`
	if got != want {
		t.Errorf("the library says\n%s\nwant\n%s", got, want)
	}
}

func (b *bench) programs(t *testing.T) {
	if *sanitize {
		t.Skip("the programs are not built with the sanitizers")
	}
	run(t, exec.Command("../programs.sh", b.prefix+"/lib/librfs-preload.so", b.a, b.b, "shell", "copies", "sqlite"))
}

// deadMount has two programs wait for a mount that is stopped. A signal kills one, and the mount's death lets the other go on.
func (b *bench) deadMount(t *testing.T) {
	server := mounttest.Own(t)
	dir := server.Point(t, "mnt")
	var programs [2]*exec.Cmd
	var inputs [2]io.Closer
	var stderr strings.Builder
	for i := range programs {
		cmd := b.command(t, dir, nil, b.prefix+"/library", "outlive")
		in, err := cmd.StdinPipe()
		mounttest.Check(t, err)
		out, err := cmd.StdoutPipe()
		mounttest.Check(t, err)
		if i == 1 {
			cmd.Stderr = &stderr
		}
		mounttest.Check(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		_, err = bufio.NewReader(out).ReadByte()
		mounttest.Check(t, err)
		programs[i], inputs[i] = cmd, in
	}
	mounttest.Check(t, syscall.Kill(server.Pid(), syscall.SIGSTOP))
	defer syscall.Kill(server.Pid(), syscall.SIGKILL) // it is dead already, unless the test has failed
	mounttest.Eventually(t, "the mount stops", func() bool { return isStopped(server.Pid()) })
	for i, cmd := range programs {
		mounttest.Check(t, inputs[i].Close())
		mounttest.Eventually(t, "the program waits", func() bool { return waitsIn(cmd, syscall.SYS_FUTEX) })
	}
	mounttest.Check(t, programs[0].Process.Signal(syscall.SIGUSR1))
	// The program's exit closes its file, which waits for the mount, too. It has given up its memory by then.
	mounttest.Eventually(t, "the signal kills", func() bool { return !strings.Contains(proc(programs[0].Process.Pid, "status"), "VmSize") })
	_ = server.Signal(syscall.SIGKILL) // the error says that it was killed
	if err := programs[0].Wait(); err == nil || !strings.Contains(err.Error(), "user defined signal 1") {
		t.Errorf("the first program ends with %v", err)
	}
	if err := programs[1].Wait(); err != nil {
		t.Errorf("%v: %s", err, &stderr)
	}
}

func proc(pid int, name string) string {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + name) // a process that is gone has none
	return string(text)
}

func waitsIn(cmd *exec.Cmd, call int) bool {
	return strings.HasPrefix(proc(cmd.Process.Pid, "syscall"), strconv.Itoa(call)+" ")
}

func isStopped(pid int) bool {
	threads, _ := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task")
	for _, thread := range threads {
		if !strings.Contains(proc(pid, "task/"+thread.Name()+"/status"), "(stopped)") {
			return false
		}
	}
	return true
}
