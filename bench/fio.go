package bench

import (
	"context"
	"time"

	"rfs/bench/internal/harness"
)

// fio is a job of fio whose results have the types of this package.
type fio harness.Fio

// bytes runs the job and counts its bytes and operations.
func (f fio) bytes(ctx context.Context, dirs ...string) (Work, error) {
	r, w, err := harness.Fio(f).Run(ctx, dirs[0])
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
	r, _, err := harness.Fio(f).Repeat(ctx, dir, warmUp)
	return Latency{time.Duration(r.Clat.Percentile["50.000000"]), time.Duration(r.Clat.Percentile["99.000000"]), r.Ops}, err
}
