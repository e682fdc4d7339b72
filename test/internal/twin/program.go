package twin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// programEnv marks a process as a program. Its value is the program's letter, its ids and its directory, with colons between them.
const programEnv = "RFS_TWIN_PROGRAM"

// The ids of the ordinary user.
const userID, otherGroup = 1000, 2000

// ids is an offset that is added to the user and group ids in a script, except root's. Each run has its own offset, so
// that other runs' files do not count towards its quotas.
type ids int

func (i ids) of(id int) int {
	if id <= 0 {
		return id
	}
	return id + int(i)
}

// A program is a process that executes steps in one directory. It is another instance of this executable, running
// Serve.
type program struct {
	*process
	steps   *json.Encoder
	results *json.Decoder
}

// A result is what a step gave.
type result struct {
	Text  string            // the same on all file systems, if there is no error
	Errno string            // the errno's name, or the text of an error that has no errno
	Times *times            // set by a stat
	ETags map[string]string // returned by a gateway, by object key
}

type times struct {
	Inode        uint64
	Mtime, Ctime int64
	Asked        int64 // the time of the stat
	Dir          bool
}

func (r result) String() string {
	if s := r.Errno + r.Text; s != "" {
		return s
	}
	return "ok"
}

func startProgram(who string, ids ids, dir string) (*program, error) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.Stderr = append(os.Environ(), fmt.Sprintf("%s=%s:%d:%s", programEnv, who, ids, dir)), os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p, err := startProcess(cmd)
	return &program{p, json.NewEncoder(in), json.NewDecoder(out)}, err
}

func (p *program) take(s Step) (r result) {
	if err := errors.Join(p.steps.Encode(s), p.results.Decode(&r)); err != nil {
		r.Errno = "the program died"
	}
	return r
}

// Serve returns at once, unless the twin has started this process as a program. An executable that uses the twin calls it first.
func Serve() {
	f := strings.SplitN(os.Getenv(programEnv), ":", 3)
	if len(f) < 3 {
		return
	}
	who, dir := f[0], f[2]
	n, _ := strconv.Atoi(f[1]) // startProgram wrote it
	if err := serve(who, ids(n), dir); !errors.Is(err, io.EOF) {
		fmt.Fprintf(os.Stderr, "twin: program %s in %s: %v\n", who, dir, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func serve(who string, ids ids, dir string) error {
	var st unix.Statfs_t
	if err := errors.Join(os.Chdir(dir), unix.Statfs(".", &st)); err != nil {
		return err
	}
	unix.Umask(0o002)
	if who != strings.ToLower(who) {
		if err := errors.Join(syscall.Setgroups([]int{ids.of(otherGroup)}), syscall.Setgid(ids.of(userID)), syscall.Setuid(ids.of(userID))); err != nil {
			return err
		}
	}
	c := &caller{local: st.Type != unix.FUSE_SUPER_MAGIC, ids: ids, handles: map[string]*handle{}}
	steps, results := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var s Step
		if err := steps.Decode(&s); err != nil {
			return err
		}
		c.Step, c.result = s, result{}
		if err := calls[s.Call].do(c); err != nil {
			c.result = result{Errno: errnoOf(err)}
		}
		if err := results.Encode(c.result); err != nil {
			return err
		}
	}
}

func errnoOf(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return unix.ErrnoName(errno)
	}
	return err.Error()
}
