package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs/bench/internal/harness"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
)

// A device is the block device below the work directory.
type device struct {
	stat      string // the file with its counters; empty if it has none
	noFlushes bool   // the kernel counts no flushes for it
}

// counters are the I/O of a device. An unknown counter is NaN, and so is each figure that is computed from it.
type counters struct {
	reads, writes, flushes   float64 // requests
	read, written, discarded float64 // bytes
	queued                   float64 // seconds that all requests together have spent at the device
}

func (c counters) minus(d counters) counters {
	return counters{
		c.reads - d.reads, c.writes - d.writes, c.flushes - d.flushes,
		c.read - d.read, c.written - d.written, c.discarded - d.discarded, c.queued - d.queued,
	}
}

// counters reads the fields of the kernel's Documentation/block/stat.rst. Linux has those of discards since 4.18, and
// those of flushes since 5.5.
func (d device) counters() counters {
	text, _ := os.ReadFile(d.stat) // without the file all counters are unknown
	fields := strings.Fields(string(text))
	field := func(i int) float64 {
		if i < len(fields) {
			if v, err := strconv.ParseFloat(fields[i], 64); err == nil {
				return v
			}
		}
		return math.NaN()
	}
	const sector = 512
	c := counters{
		reads: field(0), writes: field(4), flushes: field(15),
		read: field(2) * sector, written: field(6) * sector, discarded: field(13) * sector, queued: field(10) / 1e3,
	}
	if d.noFlushes {
		c.flushes = math.NaN()
	}
	return c
}

// findDevice finds the device, and writes a file to learn which of its counters work.
func (r *run) findDevice() error {
	var st unix.Stat_t
	if err := unix.Stat(r.work.Dir, &st); err != nil {
		return os.NewSyscallError("stat", err)
	}
	dir := fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
	r.device = device{stat: dir + "/stat"}
	c, err := r.costOf(func() error { return vfs.WriteFile(vfs.OS, r.work.Dir, "probe", make([]byte, block)) })
	if err != nil {
		return err
	}
	if math.IsNaN(c.writes) || c.writes == 0 {
		r.device = device{}
		r.note("%s is on no block device with counters, so the figures of the device are left out.", r.Dir)
		return nil
	}
	target, err := os.Readlink(dir)
	r.report.Device = filepath.Base(target)
	if r.device.noFlushes = math.IsNaN(c.flushes) || c.flushes == 0; r.device.noFlushes {
		r.note("Linux counts no flushes for %s. It may be a partition or a volume, or have no volatile cache.", r.report.Device)
	}
	return err
}

// watchOthers notes whether the device has requests while the benchmark makes none.
func (r *run) watchOthers(ctx context.Context) error {
	if r.device.stat == "" {
		return nil
	}
	c, err := r.costOf(func() error { return wait(ctx, min(r.Time, 2*time.Second)) })
	const own = 8 // the requests that costOf itself may cause
	if c.reads+c.writes > own {
		r.note("Other programs use %s: %s requests and %s MB a second before the run. The figures include their I/O.",
			r.report.Device, harness.Number(c.rate(c.reads+c.writes)), harness.Number(c.rate(c.read+c.written)/1e6))
	}
	return err
}

func wait(ctx context.Context, d time.Duration) error {
	pause.For(ctx, d)
	return context.Cause(ctx)
}

// A cost is what the device and this process have done during a load.
type cost struct {
	counters
	harness.Usage
	time time.Duration
}

// rate returns n for each second of the load.
func (c cost) rate(n float64) float64 { return n / c.time.Seconds() }

// costOf runs a load. The counters include the writes that the load has left in the page cache, but the times do not.
func (r *run) costOf(load func() error) (c cost, err error) {
	if err := r.writeBack(); err != nil {
		return c, err
	}
	before := r.device.counters()
	used, err := harness.OwnUsage()
	if err != nil {
		return c, err
	}
	if c.time, err = timeOf(load); err != nil {
		return c, err
	}
	now, err := harness.OwnUsage()
	err = errors.Join(err, r.writeBack())
	c.counters, c.Usage = r.device.counters().minus(before), now.Minus(used)
	return c, err
}

func timeOf(load func() error) (time.Duration, error) {
	began := time.Now()
	err := load()
	return time.Since(began), err
}

// microsEach returns the microseconds for each of n operations.
func microsEach(d time.Duration, n float64) float64 { return d.Seconds() * 1e6 / n }

// writeBack writes all dirty pages of the file system.
func (r *run) writeBack() error {
	f, err := os.Open(r.work.Dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// eachFile calls do for each regular file below dir. Open stores remove files meanwhile, so it ignores errors.
func eachFile(dir string, do func(*os.File)) {
	_ = filepath.WalkDir(dir, func(path string, e os.DirEntry, _ error) error {
		if e != nil && e.Type().IsRegular() {
			if f, err := os.Open(path); err == nil {
				do(f)
				f.Close()
			}
		}
		return nil
	})
}

// coldCostOf is costOf with none of the benchmark's files in the page cache. Other files keep their pages.
func (r *run) coldCostOf(load func() error) (cost, error) {
	if err := r.writeBack(); err != nil {
		return cost{}, err
	}
	eachFile(r.work.Dir, func(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) })
	return r.costOf(load)
}
