package bench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"rfs/bench/internal/harness"
)

// fio holds the arguments of a fio job.
type fio []string

// bytes runs the job and counts its bytes and operations.
func (f fio) bytes(ctx context.Context, dirs ...string) (Work, error) {
	c := f.command(ctx, dirs[0])
	var out, stderr bytes.Buffer
	c.Stdout, c.Stderr = &out, &stderr
	if err := c.Run(); err != nil {
		return Work{}, cmp.Or(context.Cause(ctx), fmt.Errorf("fio %q: %w: %s%s", f, err, stderr.Bytes(), out.Bytes()))
	}
	r, w, err := f.parse(out.Bytes(), nil)
	return Work{r.Ops + w.Ops, r.Bytes + w.Bytes, time.Duration(max(r.Runtime, w.Runtime)) * time.Millisecond}, err
}

// ops runs the job and counts only its operations.
func (f fio) ops(ctx context.Context, dirs ...string) (Work, error) {
	w, err := f.bytes(ctx, dirs...)
	w.Bytes = 0
	return w, err
}

// warmUp is how long fio reads before it measures latencies.
const warmUp = 2 * time.Second

// latency runs the job until ctx ends, and returns the latency of its reads, excluding the warm-up.
func (f fio) latency(ctx context.Context, dir string) (Latency, error) {
	c := f.command(context.Background(), dir, "--time_based", "--runtime=1d", fmt.Sprintf("--ramp_time=%d", warmUp/time.Second))
	c.SysProcAttr.Pdeathsig = syscall.SIGKILL
	var out bytes.Buffer
	c.Stdout, c.Stderr = &out, &out
	if err := c.Start(); err != nil {
		return Latency{}, err
	}
	defer context.AfterFunc(ctx, func() { _ = c.Process.Signal(os.Interrupt) })() // SIGINT makes fio print its results
	exit := c.Wait()
	r, _, err := f.parse(out.Bytes(), exit)
	return Latency{time.Duration(r.Clat.Percentile["50.000000"]), time.Duration(r.Clat.Percentile["99.000000"]), r.Ops}, err
}

func (f fio) command(ctx context.Context, dir string, more ...string) *exec.Cmd {
	common := []string{"--name=rfs-bench", "--directory=" + dir, "--output-format=json", "--group_reporting", "--fallocate=none", "--thread"}
	return harness.Command(ctx, "fio", slices.Concat(common, more, f)...)
}

// fioResult is what fio reports of the reads, or of the writes, of a job.
type fioResult struct {
	Bytes   int64                                 `json:"io_bytes"`
	Ops     int64                                 `json:"total_ios"`
	Runtime int64                                 // ms
	Clat    struct{ Percentile map[string]int64 } `json:"clat_ns"`
}

// parse parses the output of fio. If there are no results, the returned error wraps exit, fio's own exit error.
func (f fio) parse(out []byte, exit error) (read, write fioResult, err error) {
	var r struct {
		Jobs []struct{ Read, Write fioResult }
	}
	text := out[max(0, bytes.IndexByte(out, '{')):] // warnings may precede the JSON
	if err := json.NewDecoder(bytes.NewReader(text)).Decode(&r); err != nil || len(r.Jobs) != 1 {
		return read, write, fmt.Errorf("fio %q printed %q: %w", f, out, errors.Join(exit, err))
	}
	return r.Jobs[0].Read, r.Jobs[0].Write, nil
}
