package mount

import (
	"errors"
	"math"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// A fate says whether the thread that waits for an answer lives on, exits or is being killed.
type fate uint8

const (
	lives   fate = iota
	unknown      // the thread is in a pid namespace that this process does not see
	leaves       // its process exits by itself, and closes its files
	dies         // it is being killed, or has ended
)

// graceOf returns how long a request may continue before it is cancelled, given its caller's fate. The time counts
// from the kernel's interrupt or, for a FLUSH that was not interrupted, from its start.
//
// Cancelling a FLUSH loses no data. The writes continue in the background, and the RELEASE completes them.
func graceOf(f fate, interrupted bool) time.Duration {
	switch {
	case f == dies:
		return 0
	case f == unknown && interrupted:
		return 5 * time.Second // most signals that reach a thread in a system call are meant to end it
	case f == unknown:
		return time.Minute // the program may be in close(2), waiting for an outage to end
	case f == leaves:
		return 30 * time.Second // it cannot be killed any more: SIGKILL is dropped
	}
	return math.MaxInt64
}

// callers remembers exiting processes. Such a process sends a FLUSH for one file after another, and all of them share
// one grace period.
type callers struct {
	closing   sync.Map // thread id -> time.Time of its first slow FLUSH since the last successful one
	abandoned sync.Map // lock owner numbers of the processes that had a request cancelled
}

// callerTime is the lifetime of an entry in callers. Entries must expire because the kernel reuses thread ids and lock
// owner numbers.
const callerTime = 10 * time.Minute

func (cs *callers) closingSince(tid uint32) time.Time {
	since, had := cs.closing.LoadOrStore(tid, time.Now())
	if !had {
		time.AfterFunc(callerTime, func() { cs.closing.CompareAndDelete(tid, since) })
	}
	return since.(time.Time)
}

func (cs *callers) closed(tid uint32) { cs.closing.Delete(tid) }

func (cs *callers) abandon(owner uint64) {
	if _, had := cs.abandoned.LoadOrStore(owner, nil); !had {
		time.AfterFunc(callerTime, func() { cs.abandoned.Delete(owner) })
	}
}

func (cs *callers) hasAbandoned(owner uint64) bool {
	_, gave := cs.abandoned.Load(owner)
	return gave && owner != 0
}

// pfExiting is PF_EXITING in linux/sched.h. The others are indexes of fields in /proc/PID/stat, counted from the field
// after the name; see proc_pid_stat(5).
const (
	pfExiting = 0x4
	statFlags = 9 - 3
	statExit  = 52 - 3
)

// fateOf looks a thread up in /proc.
func fateOf(tid uint32) fate {
	if tid == 0 || !host.OwnProc() {
		return unknown
	}
	// The kernel marks SIGKILL as pending for every signal that is going to end the process.
	text, err := threadStatus(tid, "SigPnd")
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
		return dies
	}
	if pending, err := strconv.ParseUint(text, 16, 64); err == nil && pending&(1<<(syscall.SIGKILL-1)) != 0 {
		return dies
	}
	// Once the thread handles the signal, it is no longer pending, but shows in the exit status.
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(int(tid)) + "/stat")
	f := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	if len(f) <= statExit {
		return lives
	}
	flags, _ := strconv.ParseUint(f[statFlags], 10, 64)
	exit, _ := strconv.Atoi(f[statExit])
	switch {
	case flags&pfExiting == 0:
		return lives
	case exit&0x7f != 0:
		return dies
	}
	return leaves
}

// isBlocked reports whether a thread is in uninterruptible sleep, for example waiting for a directory's lock.
func isBlocked(tid uint32) bool {
	if tid == 0 || !host.OwnProc() {
		return false
	}
	state, _ := threadStatus(tid, "State")
	return strings.HasPrefix(state, "D")
}

// fileUser returns a thread's file system user id, from /proc. The request itself is no help on an idmapped mount:
// there the kernel sends an id only when creating an inode, and it is the id of the new owner.
func fileUser(tid uint32) (uid uint32, ok bool) {
	if ids := threadIDs(tid, "Uid"); len(ids) == 4 { // real, effective, saved and file system id
		return ids[3], true
	}
	return 0, false
}

// threadIDs returns the numbers in a line of /proc/TID/status.
func threadIDs(tid uint32, name string) (ids []uint32) {
	text, _ := threadStatus(tid, name)
	for s := range strings.FieldsSeq(text) {
		if id, err := strconv.ParseUint(s, 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

func isRoot(tid uint32) bool {
	uid, ok := fileUser(tid)
	return ok && uid == 0
}

// retryingCalls are the usual system calls that walk a path once more after any ESTALE.
var retryingCalls = func() []int {
	calls := []int{unix.SYS_OPENAT, unix.SYS_OPENAT2, unix.SYS_STATX, unix.SYS_CHDIR, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2, unix.SYS_READLINKAT}
	// Not all architectures have these: open, stat, lstat, access, readlink, newfstatat.
	return append(calls, map[string][]int{"amd64": {2, 4, 6, 21, 89, 262}, "arm64": {79}, "riscv64": {79}, "ppc64le": {291}}[runtime.GOARCH]...)
}()

// retriesOnESTALE reports whether a waiting thread is known to be in one of retryingCalls. Finding out requires
// permission to ptrace the thread.
func retriesOnESTALE(tid uint32) bool { return slices.Contains(retryingCalls, systemCall(tid)) }

// systemCall returns the number of the call in which a thread waits, or -1 if /proc does not tell.
func systemCall(tid uint32) int {
	for try := 0; try < 100 && tid != 0 && host.OwnProc(); try++ {
		text, _ := os.ReadFile("/proc/" + strconv.Itoa(int(tid)) + "/syscall")
		word, _, _ := strings.Cut(string(text), " ")
		if number, err := strconv.Atoi(word); err == nil {
			return number
		} else if word != "running\n" {
			break
		}
		time.Sleep(time.Millisecond) // the thread has sent the request, but is not asleep yet
	}
	return -1
}

// threadStatus returns a line of /proc/TID/status.
func threadStatus(tid uint32, name string) (string, error) {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(int(tid)) + "/status")
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value), nil
		}
	}
	return "", err
}
