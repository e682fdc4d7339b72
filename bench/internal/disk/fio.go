package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"rfs/bench/internal/harness"
)

// These figures are measured with both fio and the stores.
const (
	writeRate = "written, MB/s"
	readRate  = "read, MB/s"
	readsRate = "reads of 4 KiB a second"
	atDevice  = "requests at the device"
	coldTime  = "a cold 4 KiB: time, us"
	syncTime  = "a synced write of 4 KiB alone, us"
)

// A drive runs the loads of the store's rows with fio, on one file.
type drive struct{ *run }

var fioRows = []row[drive]{
	{"streams", drive.streams}, {"reads", drive.reads}, {"index", drive.loneReads}, {"removal", drive.syncs},
}

func (r *run) measureFio(ctx context.Context) error {
	if !r.hasFio || r.NoPayload {
		return nil
	}
	err := measureRows(ctx, r, Column{Subject: "fio"}, drive{r}, chosen(r.Options, "store", fioRows))
	return errors.Join(err, os.RemoveAll(r.work.Path("fio")))
}

// fio returns the operations of a job, and fio's own time for them, which leaves out its start.
func (d drive) fio(ctx context.Context, args ...string) (ops float64, c cost, err error) {
	job := append(harness.Fio{"--filename=fio", fmt.Sprintf("--size=%dM", d.MiB), "--fallocate=native"}, args...)
	if d.device.stat != "" { // file systems without a device may refuse O_DIRECT
		job = append(job, "--direct=1")
	}
	var read, write harness.FioResult
	c, err = d.costOf(func() (err error) {
		read, write, err = job.Run(ctx, d.work.Dir)
		return err
	})
	c.time = time.Duration(max(read.Runtime, write.Runtime, 1)) * time.Millisecond
	return float64(read.Ops + write.Ops), c, err
}

// random runs a job of 4 KiB for Options.Time, on a file whose blocks have been written.
func (d drive) random(ctx context.Context, args ...string) (float64, cost, error) {
	if _, _, err := d.fio(ctx, "--rw=read", "--bs=1M", "--create_only=1"); err != nil {
		return 0, cost{}, err
	}
	runtime := fmt.Sprintf("--runtime=%dms", d.Time.Milliseconds())
	return d.fio(ctx, append(args, "--bs=4k", "--norandommap", "--time_based", runtime)...)
}

func (d drive) streams(ctx context.Context) error {
	for _, way := range [][2]string{{"--rw=write", writeRate}, {"--rw=read", readRate}} {
		n, c, err := d.fio(ctx, way[0], "--bs=1M", "--ioengine=libaio", fmt.Sprint("--iodepth=", streamDepth), "--end_fsync=1")
		if err != nil {
			return err
		}
		d.Add(way[1], c.rate(n*mib)/1e6)
	}
	return nil
}

func (d drive) reads(ctx context.Context) error {
	depth := fmt.Sprint("--iodepth=", readDepth)
	n, c, err := d.random(ctx, "--rw=randread", "--ioengine=io_uring", depth)
	if err != nil && ctx.Err() == nil {
		d.note("fio cannot use io_uring here, and reads with libaio.")
		n, c, err = d.random(ctx, "--rw=randread", "--ioengine=libaio", depth)
	}
	if err != nil {
		return err
	}
	d.Add(readsRate, c.rate(n))
	d.Add(atDevice, c.rate(c.queued))
	return nil
}

func (d drive) loneReads(ctx context.Context) error { return d.latency(ctx, coldTime, "--rw=randread") }

func (d drive) syncs(ctx context.Context) error {
	return d.latency(ctx, syncTime, "--rw=write", "--fdatasync=1")
}

func (d drive) latency(ctx context.Context, figure string, args ...string) error {
	n, c, err := d.random(ctx, args...)
	if err == nil {
		d.Add(figure, microsEach(c.time, n))
	}
	return err
}
