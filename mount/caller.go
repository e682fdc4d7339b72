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

// graceOf returns how long a call still goes on for a caller with this fate. The time runs from the interrupt or, for a FLUSH without one, from its start.
//
// A FLUSH that ends early loses no bytes: their writes go on, and RELEASE, for which no program waits, finishes the rest.
func graceOf(f fate, interrupted bool) time.Duration {
	switch {
	case f == dies:
		return 0
	case f == unknown && interrupted:
		return 5 * time.Second // most signals that reach a thread in a system call are meant to end it
	case f == unknown:
		return time.Minute // the program may be in close(2), and wait for the end of an outage
	case f == leaves:
		return 30 * time.Second // it cannot be killed any more: SIGKILL is dropped
	}
	return math.MaxInt64
}

// callers remembers exiting processes. They close one file after the other, each with a FLUSH, and must not wait the full grace for each.
type callers struct {
	closing   sync.Map // by thread id, the time.Time of the first slow FLUSH since the last one that was answered
	abandoned sync.Map // processes of which a call was given up, by their lock owner number
}

// callerTime is how long callers remembers a process, since the kernel reuses thread ids and lock owner numbers.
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

// Of linux/sched.h, and the places of fields in /proc/PID/stat after the name, in proc_pid_stat(5).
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
	// SIGKILL is pending when it was sent, and the kernel adds it to every signal that ends a process.
	text, err := threadStatus(tid, "SigPnd")
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
		return dies
	}
	if pending, err := strconv.ParseUint(text, 16, 64); err == nil && pending&(1<<(syscall.SIGKILL-1)) != 0 {
		return dies
	}
	// Once the thread acts upon it, it is pending no more, and the process's exit status names the signal.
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

// isBlocked reports whether a thread sleeps without taking signals, as it does for the lock of a directory.
func isBlocked(tid uint32) bool {
	if tid == 0 || !host.OwnProc() {
		return false
	}
	state, _ := threadStatus(tid, "State")
	return strings.HasPrefix(state, "D")
}

// fileUser returns the user id by which a thread accesses files. On an idmapped mount the
// kernel sends a user id only with requests that make an inode, and then the id that the new inode gets.
func fileUser(tid uint32) (uid uint32, ok bool) {
	if ids := threadIDs(tid, "Uid"); len(ids) == 4 { // real, effective, saved, and that for files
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

// lookingCalls are the usual system calls that walk a path once more after any ESTALE.
var lookingCalls = func() []int {
	calls := []int{unix.SYS_OPENAT, unix.SYS_OPENAT2, unix.SYS_STATX, unix.SYS_CHDIR, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2, unix.SYS_READLINKAT}
	// Not all architectures have these: open, stat, lstat, access, readlink, newfstatat.
	return append(calls, map[string][]int{"amd64": {2, 4, 6, 21, 89, 262}, "arm64": {79}, "riscv64": {79}, "ppc64le": {291}}[runtime.GOARCH]...)
}()

// onlyLooks reports whether a thread that waits for an answer is known to be in one of lookingCalls. It takes the right to trace the thread.
func onlyLooks(tid uint32) bool {
	if tid == 0 || !host.OwnProc() {
		return false
	}
	for range 100 {
		text, _ := os.ReadFile("/proc/" + strconv.Itoa(int(tid)) + "/syscall")
		if word, _, _ := strings.Cut(string(text), " "); word != "running\n" {
			number, err := strconv.Atoi(word)
			return err == nil && slices.Contains(lookingCalls, number)
		}
		time.Sleep(time.Millisecond) // it has sent the request, and is about to wait
	}
	return false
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
