package harness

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
	"strings"
	"syscall"
	"time"
)

// Fio holds the arguments of a fio job.
type Fio []string

// Run runs the job in dir.
func (f Fio) Run(ctx context.Context, dir string) (read, write FioResult, err error) {
	c := f.command(ctx, dir)
	var out, stderr bytes.Buffer
	c.Stdout, c.Stderr = &out, &stderr
	if err := c.Run(); err != nil {
		return read, write, cmp.Or(context.Cause(ctx), fmt.Errorf("fio %q: %w: %s%s", f, err, stderr.Bytes(), out.Bytes()))
	}
	return f.parse(out.Bytes(), nil)
}

// Repeat runs the job until ctx ends. The results leave out the warm-up.
func (f Fio) Repeat(ctx context.Context, dir string, warmUp time.Duration) (read, write FioResult, err error) {
	c := f.command(context.Background(), dir, "--time_based", "--runtime=1d", fmt.Sprintf("--ramp_time=%d", warmUp/time.Second))
	c.SysProcAttr.Pdeathsig = syscall.SIGKILL
	var out bytes.Buffer
	c.Stdout, c.Stderr = &out, &out
	if err := c.Start(); err != nil {
		return read, write, err
	}
	defer context.AfterFunc(ctx, func() { _ = c.Process.Signal(os.Interrupt) })() // SIGINT makes fio print its results
	exit := c.Wait()
	return f.parse(out.Bytes(), exit)
}

func (f Fio) command(ctx context.Context, dir string, more ...string) *exec.Cmd {
	dir = strings.ReplaceAll(dir, ":", `\:`) // fio would take it for a list of directories
	common := []string{"--name=rfs-bench", "--directory=" + dir, "--output-format=json", "--group_reporting", "--fallocate=none", "--thread"}
	return Command(ctx, "fio", slices.Concat(common, more, f)...)
}

// FioResult is what fio reports of the reads, or of the writes, of a job.
type FioResult struct {
	Bytes   int64                                 `json:"io_bytes"`
	Ops     int64                                 `json:"total_ios"`
	Runtime int64                                 // ms
	Clat    struct{ Percentile map[string]int64 } `json:"clat_ns"`
}

// parse parses the output of fio. If there are no results, the returned error wraps exit, fio's own exit error.
func (f Fio) parse(out []byte, exit error) (read, write FioResult, err error) {
	var r struct {
		Jobs []struct{ Read, Write FioResult }
	}
	text := out[max(0, bytes.IndexByte(out, '{')):] // warnings may precede the JSON
	if err := json.NewDecoder(bytes.NewReader(text)).Decode(&r); err != nil || len(r.Jobs) != 1 {
		return read, write, fmt.Errorf("fio %q printed %q: %w", f, out, errors.Join(exit, err))
	}
	return r.Jobs[0].Read, r.Jobs[0].Write, nil
}
