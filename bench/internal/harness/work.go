package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"
)

// Worker is the subcommand of rfs-bench that runs one of the steps of package bench.
const Worker = "names-worker"

// WorkDone is the output of a Worker.
type WorkDone struct {
	Done       int
	Start, End time.Time
	CPU        time.Duration // CPU time of the process between Start and End
}

// Total returns the parts that workers have done, and the time from the first start to the last end.
func Total(work []WorkDone) (done int64, took time.Duration) {
	var start, end time.Duration // from the first worker's start
	for _, w := range work {
		done += int64(w.Done)
		start, end = min(start, w.Start.Sub(work[0].Start)), max(end, w.End.Sub(work[0].Start))
	}
	return done, end - start
}

// Work runs Worker number i in dir, until it has done all parts of the step or the limit has passed.
func Work(ctx context.Context, step, dir string, i, parts int, limit time.Duration) (w WorkDone, err error) {
	self, err := os.Executable()
	if err != nil {
		return w, err
	}
	c := exec.CommandContext(ctx, self, Worker, step, dir, strconv.Itoa(i), strconv.Itoa(parts), limit.String())
	var stderr bytes.Buffer
	c.Stderr = &stderr
	out, err := c.Output()
	if ctx.Err() != nil {
		return w, context.Cause(ctx)
	}
	if err != nil {
		return w, fmt.Errorf("%w: %s", err, stderr.Bytes())
	}
	return w, json.Unmarshal(out, &w)
}
