package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/diskcache"
	"rfs/node"
)

// CacheOptions say how much Measure measures of a mount's cache on the node's disk.
type CacheOptions struct {
	Rounds   int       // number of times that all jobs run
	MiB      int       // size of the large file
	Files    int       // number of small files
	Dir      string    // a directory on the local disk; empty: os.TempDir
	Progress io.Writer // gets a line for each measurement
}

// A cacheJob is one epoch: a read pass over the large file or over the small files.
type cacheJob struct {
	name  string
	small bool
	cold  bool // drop the local disk's files from the page cache first
}

var cacheJobs = []cacheJob{
	{"read 1 MiB, from the disk", false, true}, {"read 1 MiB, from the page cache", false, false},
	{"small files at random x4, from the disk", true, true}, {"small files at random x4, from the page cache", true, false},
}

// usualCache is the cache_size of a node with an NVMe disk. A cache occupies only what was read, so the size costs
// nothing. A small cache would use small files, in which the kernel hardly reads ahead.
const usualCache = 500 << 30

const nullWay, cacheWay = "null FUSE", "rfs"

// Measure compares repeated reads through a mount with a cache on the local disk, and through null FUSE with its bytes
// in one file on that disk. Each epoch runs on a new mount.
func (o CacheOptions) Measure(ctx context.Context) (out []Measurement, err error) {
	if o.Rounds < 1 || o.MiB < 1 || o.Files < 4 {
		return nil, fmt.Errorf("%d rounds of %d MiB and %d files: want at least 1, 1 and 4: %w", o.Rounds, o.MiB, o.Files, rfs.ErrInvalid)
	}
	work, err := harness.NewWorkdir(o.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, work.Close()) }()
	onDisk := harness.Starter{Start: func(ctx context.Context, dir string) (harness.System, error) {
		return newNullOn(ctx, dir, work.Path("null"))
	}}
	cached := harness.Starter{Start: func(ctx context.Context, dir string) (harness.System, error) {
		// Reads bypass the cache while a heartbeat is late. With the usual lease a pause of 2 s can cause that.
		c, err := harness.StartCluster(ctx, dir, harness.ClusterOptions{Embedded: node.DevOptions{SessionLease: 5 * time.Minute}})
		if err == nil {
			c.CacheDir, c.CacheSize = work.Dir, max(usualCache, 2*(int64(o.MiB+8)<<20+int64(o.Files)*diskcache.LeastCost))
		}
		return c, err
	}}
	err = onDisk.Use(ctx, "/dev/shm", func(floor harness.System, _ string) error {
		return cached.Use(ctx, "/dev/shm", func(ours harness.System, _ string) (err error) {
			out, err = o.byTurns(ctx, work.Dir, map[string]harness.System{nullWay: floor, cacheWay: ours})
			return err
		})
	})
	return out, err
}

func (o CacheOptions) byTurns(ctx context.Context, local string, systems map[string]harness.System) (out []Measurement, err error) {
	for _, s := range systems { // create the files, and read them once to fill the cache
		for _, step := range []string{"stream write", "small write", "stream read", "small random"} {
			if _, err := o.epoch(ctx, s, step); err != nil {
				return nil, err
			}
		}
	}
	for round, j := range harness.Rounds(o.Rounds, cacheJobs) {
		for _, way := range []string{nullWay, cacheWay} {
			step, ready := "stream read", loadPages
			if j.small {
				step = "small random"
			}
			if j.cold {
				ready = harness.DropPages
			}
			if err := harness.EachFileIn(local, ready); err != nil {
				return out, err
			}
			m, err := o.epoch(ctx, systems[way], step)
			if err != nil {
				return out, err
			}
			m.Round, m.System, m.Job = round, way, j.name
			fmt.Fprintf(o.Progress, "%-10s %-46s %s%s\n", way, j.name, m.text(), m.counts())
			out = append(out, m)
		}
	}
	return out, nil
}

// epoch carries out a step on a new mount.
func (o CacheOptions) epoch(ctx context.Context, s harness.System, step string) (m Measurement, err error) {
	n := &workers{count: o.Files, procs: 4, limit: time.Hour, made: slices.Repeat([]int{o.Files / 4}, 4)}
	large := step == "stream write" || step == "stream read"
	if large {
		n = &workers{count: o.MiB, procs: 1, limit: time.Hour}
	}
	dirs, err := s.Mount(ctx, 1)
	if err != nil {
		return m, err
	}
	reads := harness.OwnCounts().ClientReads
	before, err1 := s.Usage()
	m.Work, err = n.step(step)(ctx, dirs...)
	after, err2 := s.Usage()
	if m.Usage, m.Reads = after.Minus(before), harness.OwnCounts().ClientReads-reads; large {
		m.Bytes = m.Ops << 20
	}
	if err = errors.Join(err, err1, err2, s.Unmount()); err != nil {
		return m, fmt.Errorf("%s: %w", step, err)
	}
	return m, nil
}

func loadPages(f *os.File) error {
	_, err := io.Copy(io.Discard, f)
	return err
}

// CacheTable prints for each job the round with the median ratio of the rates, and the READs of all rounds.
func CacheTable(w io.Writer, list []Measurement) {
	t := harness.NewTable(w, "job", nullWay, cacheWay, "rfs / null", "READs")
	ratio := func(pair []Measurement) float64 { return pair[0].Time.Seconds() / pair[1].Time.Seconds() }
	for _, j := range cacheJobs {
		rounds := slices.DeleteFunc(slices.Clone(list), func(m Measurement) bool { return m.Job != j.name })
		var reads int64
		for _, m := range rounds {
			reads += m.Reads
		}
		median := harness.Median(slices.Collect(slices.Chunk(rounds, 2)), ratio)
		t.Add(j.name, median[0].text(), median[1].text(), fmt.Sprintf("%.2f", ratio(median)), reads)
	}
	t.Print("Beside each rate: CPU time of the file system's process. Null FUSE reads one file on the same disk, and checks nothing.")
}
