package staging

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/cmd/internal/mountd"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/mount"
	"rfs/transfer"
)

// A staging that root starts has up to four processes. Killing any of the first three ends them all:
//
//	sudo     may be the only one that a batch system can signal
//	rfs      as root; ends when sudo does
//	rfs      as the owner, copies; the kernel kills it when its parent ends
//	mount    is in no directory tree; the kernel unmounts it when the two above have ended. Until it has left the tree, a signal does

const (
	// CopierEnv is set for the process that copies, so that it does not mount the space again.
	CopierEnv = "RFS_STAGING"
	// passedSpace is the path at which the copying process finds the space.
	passedSpace = "/proc/self/fd/3"
	// stopTime is how long the copying process may take to clean up after a signal.
	stopTime = 30 * time.Second
)

// stageAsOwner mounts the space of a job, and runs this command again there as the owner of the space. The snapshot
// may be empty.
func (order Order) stageAsOwner(ctx context.Context, mountFlags []string, snapshot string) (err error) {
	job, manifest := order.Job, order.Manifest
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	runtime.LockOSThread() // Pdeathsig is sent when this thread exits
	defer runtime.UnlockOSThread()
	if startedBySudo() {
		go cancelWithCaller(ctx, cancel, os.Getppid())
	}
	space, unmounted, err := mountDetached(ctx, mountFlags, job)
	if exit, ok := errors.AsType[*mountd.ExitError](err); ok && exit.Code > 0 {
		err = cli.WithCode(err, exit.Code)
	}
	if err != nil {
		return errors.Join(err, dropManifest(manifest, cli.ExitCode(err) == cli.ExitNotFound))
	}
	defer func() {
		if left := errors.Join(space.Close(), unmounted()); err == nil {
			err = left
		}
	}()
	cred, home, err := ownerOf(space)
	if err != nil {
		return err
	}
	// Refuse this, or the batch system's sudo rule would let it read and write any file as root.
	if cred.Uid == 0 && startedBySudo() {
		return cli.Usage("the space of job %s belongs to root, and a staging under sudo never copies as root: give the space another owner, or run this in a shell of root", cli.Name(job))
	}
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, exe, order.Args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdin, os.Stdout, os.Stderr, []*os.File{space}
	// Set HOME to the owner's home directory, which contains the S3 credentials.
	cmd.Env = append(os.Environ(), JobDir+"="+passedSpace, CopierEnv+"=1", snapshotEnv+"="+snapshot, "HOME="+home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: cred, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, stopTime
	var exit *exec.ExitError
	if err = cmd.Run(); errors.As(err, &exit) {
		return cli.WithCode(errSaid, max(exit.ExitCode(), 1)) // -1: a signal ended it
	}
	return err
}

// dropManifest removes an old manifest if the job has no space, and otherwise reports that the manifest stays.
// Without a space there is no owner to act as, and a user may have chosen the path. So root removes the file only if
// it really is a manifest, and never when a batch system has called it through sudo.
func dropManifest(path string, noSpace bool) error {
	switch {
	case !transfer.IsManifest(path):
		return nil
	case noSpace && !startedBySudo():
		return transfer.RemoveManifest(path)
	}
	return fmt.Errorf("the manifest %s stays, and describes an earlier run", cli.Name(path))
}

// mountDetached mounts a job's space outside the directory tree, so that only the returned directory leads to it.
// After closing that directory, call unmounted to wait until all data is written.
func mountDetached(ctx context.Context, mountFlags []string, job string) (space *os.File, unmounted func() error, err error) {
	dir, err := os.MkdirTemp("/run", "rfs-stage-")
	if err != nil {
		return nil, nil, err
	}
	defer os.Remove(dir)
	if err := mountd.MountInBackground(ctx, append(mountFlags, "--job="+job, "-o", "allow_other,detached"), dir, syscall.SIGTERM); err != nil {
		return nil, nil, err
	}
	unmounted = mountd.AwaitEnd(ctx, dir, io.Discard)
	space, err = os.OpenFile(dir, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err = errors.Join(err, mount.Detach(dir, true)); err != nil {
		space.Close()
		return nil, nil, err
	}
	return space, unmounted, nil
}

// startedBySudo reports whether a user other than root had sudo start this very program.
func startedBySudo() bool {
	program, _, _ := strings.Cut(os.Getenv("SUDO_COMMAND"), " ")
	return program != "" && filepath.Base(program) == filepath.Base(os.Args[0]) && os.Getenv("SUDO_UID") != "0"
}

// cancelWithCaller calls cancel when the parent process ends, or the reader of the output pipe does. It has to watch
// for that, because the user who ran sudo cannot signal a root process, and sudo cannot forward SIGKILL.
func cancelWithCaller(ctx context.Context, cancel func(), parent int) {
	defer cancel()
	for ctx.Err() == nil && os.Getppid() == parent {
		out := []unix.PollFd{{Fd: int32(syscall.Stdout)}}
		if n, _ := unix.Poll(out, 200); n > 0 {
			return
		}
	}
}

// errSaid stands for the failure of a child process that has already printed its error.
var errSaid = errors.New("not all files are copied: see above")

// ownerOf returns the user, the groups and the home of a directory's owner.
func ownerOf(dir *os.File) (cred *syscall.Credential, home string, err error) {
	info, err := dir.Stat()
	if err != nil {
		return nil, "", err
	}
	st := info.Sys().(*syscall.Stat_t)
	cred = &syscall.Credential{Uid: st.Uid, Gid: st.Gid}
	u, err := host.LookupUserID(strconv.Itoa(int(st.Uid)))
	// A uid without a name on this host is allowed, but gets no supplementary groups.
	if errors.As(err, new(user.UnknownUserIdError)) {
		return cred, "/", nil
	}
	if err != nil {
		return nil, "", err
	}
	groups, err := host.GroupsOf(u)
	if err != nil {
		return nil, "", fmt.Errorf("groups of %s: %w", u.Username, err)
	}
	for _, g := range groups {
		if n, err := strconv.ParseUint(g, 10, 32); err == nil {
			cred.Groups = append(cred.Groups, uint32(n))
		}
	}
	return cred, u.HomeDir, nil
}
