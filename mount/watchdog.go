package mount

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"rfs/internal/base/pause"
	"rfs/internal/host"
)

// The kernel frees the programs of a dead mount when the last thread of the mount's process has ended, which closes
// the device. But a thread in device.invalidate may wait for a page that only this process could finish, and no signal
// ends that wait. Then process and programs would stay in state D for good. So another process, the watchdog, aborts
// the connection when this one dies without a successor.
//
// The stuck thread keeps pipes and pidfds from reporting the death. The parent-death signal still works, because it
// depends only on the thread that started the watchdog. The watchdog is a shell, which is small and is not hit by
// `killall rfs`.
//
// The kernel offers no way without a second process. It ends a connection only when all its devices are closed, and
// the stuck thread holds one. With a clone (FUSE_DEV_IOC_CLONE) for that thread, the death would end only the requests
// that were read before it.

// deathSignal is a real-time signal, which no batch system sends to the processes of a job.
const deathSignal = syscall.Signal(50)

// awaitDeath ends a script that has the function died. It prints a line when it is ready.
var awaitDeath = fmt.Sprintf(`trap '' HUP INT QUIT TERM USR1 USR2 ALRM TSTP; trap died %d; echo; read -r line; died`, int(deathSignal))

// watchdogScript expects the connection's abort file on descriptor 3. A line on descriptor 4 says that a successor goes
// on (holder.go).
const watchdogScript = `died() { trap '' %d; read -r line <&4 || echo 1 >&3; exit; }; `

// startWatchdog starts the watchdog of a connection. It returns the function that ends it.
func startWatchdog(conn string, fromHolder *os.File, ended chan struct{}) (stop func(), err error) {
	abort, err := openControl(conn, "abort")
	if err != nil {
		return nil, err
	}
	defer abort.Close()
	cmd := exec.Command("/bin/sh", "-c", fmt.Sprintf(watchdogScript, int(deathSignal))+awaitDeath, "fuse-watchdog")
	cmd.Dir, cmd.Env, cmd.ExtraFiles = "/", []string{}, []*os.File{abort, fromHolder}
	if stop, err = startGuard(cmd, ended); err != nil {
		return nil, err
	}
	// The watchdog must survive the OOM killer, and a kill of this process's cgroup. Only root can arrange that.
	leaveCgroups(cmd.Process.Pid)
	if host.OwnProc() {
		_ = os.WriteFile("/proc/"+strconv.Itoa(cmd.Process.Pid)+"/oom_score_adj", []byte("-1000"), 0)
	}
	return stop, nil
}

// startGuard starts a shell whose script ends in awaitDeath, and signals its end. It returns the function that ends it.
func startGuard(cmd *exec.Cmd, ended chan struct{}) (stop func(), err error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: deathSignal}
	started, stopped := make(chan error), make(chan struct{})
	go func() {
		defer close(stopped)
		runtime.LockOSThread() // this thread does nothing else, so it cannot get stuck
		defer runtime.UnlockOSThread()
		err := startAndAwaitLine(cmd)
		if started <- err; err == nil {
			_ = cmd.Wait()
			pause.Signal(ended)
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	return func() {
		_ = cmd.Process.Kill()
		<-stopped
	}, nil
}

// killingHierarchies lists the cgroup hierarchies through which systemd and Slurm kill processes. It maps their names
// in /proc/PID/cgroup to their root directories.
var killingHierarchies = map[string][]string{
	"":             {"/sys/fs/cgroup", "/sys/fs/cgroup/unified"},
	"freezer":      {"/sys/fs/cgroup/freezer"},
	"name=systemd": {"/sys/fs/cgroup/systemd"},
}

// leaveCgroups moves a child process to the root of each of the killingHierarchies, as far as permissions allow.
func leaveCgroups(pid int) {
	text, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(text)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 || fields[2] == "/" {
			continue
		}
		for _, top := range killingHierarchies[fields[1]] {
			if f, err := os.OpenFile(top+"/cgroup.procs", os.O_WRONLY, 0); err == nil {
				_, _ = f.WriteString(strconv.Itoa(pid))
				_ = f.Close()
			}
		}
	}
}

// startAndAwaitLine starts cmd with an input that stays open, and waits until it prints something.
func startAndAwaitLine(cmd *exec.Cmd) error {
	if _, err := cmd.StdinPipe(); err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if _, err := out.Read(make([]byte, 1)); err != nil {
		_ = cmd.Wait()
		return fmt.Errorf("%s ended at once: %v", cmd.Path, cmd.ProcessState)
	}
	return nil
}
