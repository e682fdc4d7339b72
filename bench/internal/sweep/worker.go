package sweep

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"rfs/bench/internal/harness"
)

// WorkerCommand is the subcommand of rfs-bench that calls Work. All file system calls come from that process, because
// the parent serves the rfs mounts, and would deadlock on a page fault in one of them.
const WorkerCommand = "sweep-worker"

type request struct {
	Step  step
	Dir   string
	Point Point
}

type reply struct {
	Bytes       int64
	Time        time.Duration
	Unsupported bool // the file system has no O_DIRECT, or no shared mappings
	Error       string
}

// Work answers requests, a line of JSON each, until its input ends.
func Work(in io.Reader, out io.Writer) error {
	prog, err := newProgram()
	for requests := json.NewDecoder(in); err == nil && requests.More(); {
		var req request
		if err := requests.Decode(&req); err != nil {
			return err
		}
		rep, failure := prog.do(req)
		if failure != nil {
			rep.Error = failure.Error()
		}
		err = json.NewEncoder(out).Encode(rep)
	}
	return err
}

// A worker is the process that runs Work.
type worker struct {
	ctx      context.Context // the process is killed when ctx ends
	cmd      *exec.Cmd
	requests io.WriteCloser
	replies  *json.Decoder
}

func startWorker(ctx context.Context) (*worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := harness.Command(ctx, self, WorkerCommand)
	cmd.Stderr = os.Stderr
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	return &worker{ctx, cmd, in, json.NewDecoder(out)}, cmd.Start()
}

func (w *worker) do(req request) (rep reply, err error) {
	if err = json.NewEncoder(w.requests).Encode(req); err == nil {
		err = w.replies.Decode(&rep)
	}
	if err != nil {
		return rep, cmp.Or(context.Cause(w.ctx), fmt.Errorf("the worker has ended: %w", err))
	}
	if rep.Error != "" {
		return rep, errors.New(rep.Error)
	}
	return rep, nil
}

func (w *worker) stop() error {
	if err := errors.Join(w.requests.Close(), w.cmd.Wait()); w.ctx.Err() == nil {
		return err
	}
	return nil
}
