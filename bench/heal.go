package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/placement"
)

// HealOptions describe the target failures that Measure causes.
type HealOptions struct {
	Sizes    []int // MiB that the lost target holds
	Rate     int   // 4 KiB client reads per second during the rebuild; 0: no clients
	Scheme   placement.Scheme
	Targets  int  // number of targets in the rfs cluster
	Simulate bool // keep the disks of rfs in memory, and write data that compresses well there
	Quiet    time.Duration
	Only     []string  // measure only file systems whose name has one of these words; none: all
	Dir      string    // directory for the stores
	Progress io.Writer // gets a line for each step
}

// A Heal is the loss of one target, or of one brick of GlusterFS.
type Heal struct {
	System string        `json:"system"`
	Lost   int64         `json:"lost_bytes"`
	Busy   bool          `json:"busy"` // clients read meanwhile
	Time   time.Duration `json:"ns"`   // until all data has its full protection again
	// Disks is the rebuild rate in bytes per second if only the disks took time. It is 0 for simulated disks.
	Disks  int64   `json:"disks_bytes_per_second"`
	Before Latency `json:"before"` // between the loss and the rebuild
	During Latency `json:"during"`
}

// Latency has percentiles of the clients' reads; zeros without clients.
type Latency struct {
	P50 time.Duration `json:"p50_ns"`
	P99 time.Duration `json:"p99_ns"`
	Ops int64         `json:"ops"`
}

// A healer is a file system that can lose a target.
type healer interface {
	harness.System
	// share returns the bytes on the next target to be lost, as a fraction of the size of all files.
	share() float64
	// lose removes the next target with its data, and returns the number of bytes lost.
	lose(ctx context.Context) (int64, error)
	// heal starts the rebuild, and returns when it is over.
	heal(ctx context.Context) error
}

// Measure removes a target of each size from each file system and times the rebuild, first without clients and then
// while clients read. GlusterFS takes part only with ec:4+2.
func (o HealOptions) Measure(ctx context.Context) (out []Heal, err error) {
	if o.Targets <= o.Scheme.Width() {
		return nil, fmt.Errorf("--targets %d: %v needs %d, and one that can be lost", o.Targets, o.Scheme, o.Scheme.Width())
	}
	if o.Rate < 0 || slices.ContainsFunc(o.Sizes, negative) {
		return nil, cli.Usage("--rate and --sizes cannot be negative")
	}
	work, err := harness.NewWorkdir(o.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, work.Close()) }()
	systems := []harness.Starter{{Name: "rfs " + strings.TrimPrefix(o.Scheme.String(), "ec:"), Start: o.newCluster}}
	if o.Simulate {
		fmt.Fprintln(o.Progress, "GlusterFS is left out: it cannot use simulated disks")
	} else if o.Scheme != (placement.Scheme{K: 4, M: 2}) {
		fmt.Fprintln(o.Progress, "GlusterFS is left out: it is measured with ec:4+2")
	} else if harness.CanRun("glusterd") {
		systems = append(systems, harness.Starter{Name: "GlusterFS 4+2", Start: newHealGluster})
	} else {
		fmt.Fprintln(o.Progress, "GlusterFS is left out: it needs root and the package glusterfs-server")
	}
	for _, mib := range o.Sizes {
		for _, s := range systems {
			if !harness.HasWord(s.Name, o.Only) {
				continue
			}
			err := s.Use(ctx, work.Dir, func(sys harness.System, dir string) error {
				list, err := o.measure(ctx, s.Name, sys.(healer), dir, mib)
				out = append(out, list...)
				return err
			})
			if err != nil {
				return out, fmt.Errorf("%s: %w", s.Name, err)
			}
		}
	}
	return out, nil
}

func negative(n int) bool { return n < 0 }

func (o HealOptions) measure(ctx context.Context, name string, s healer, dir string, mib int) (out []Heal, err error) {
	dirs, err := s.Mount(ctx, 1)
	if err != nil {
		return nil, err
	}
	each := max(1, int(float64(mib)/s.share()/4))
	fmt.Fprintf(o.Progress, "%s: writing %d MiB\n", name, 4*each)
	data := fio{"--bs=1M", fmt.Sprintf("--size=%dM", each), "--numjobs=4", "--filename_format=data.$jobnum"}
	if o.Simulate {
		err = writeWords(ctx, dirs[0], each)
	} else {
		_, err = append(data, "--end_fsync=1", "--rw=write").bytes(ctx, dirs[0])
	}
	if err != nil {
		return nil, err
	}
	if err := s.Unmount(); err != nil { // so that reads come from the targets
		return nil, err
	}
	if dirs, err = s.Mount(ctx, 1); err != nil {
		return nil, err
	}
	disks := int64(0)
	if !o.Simulate {
		if disks, err = o.rebuildRate(ctx, dir); err != nil {
			return nil, err
		}
	}
	reads := append(data, "--bs=4k", "--rw=randread", "--direct=1", "--norandommap", fmt.Sprintf("--rate_iops=%d", max(1, o.Rate/4)))
	for _, busy := range []bool{false, true}[:min(1+o.Rate, 2)] {
		if _, err := harness.WaitIdle(ctx, s, 6*time.Second); err != nil {
			return out, err
		}
		h := Heal{System: name, Busy: busy, Disks: disks}
		if h.Lost, err = s.lose(ctx); err != nil {
			return out, err
		}
		if busy {
			quiet, cancel := context.WithTimeout(ctx, warmUp+o.Quiet)
			h.Before, err = reads.latency(quiet, dirs[0])
			cancel()
			if err != nil {
				return out, err
			}
		}
		whole, over := context.WithCancel(ctx)
		var readers errgroup.Group
		if busy {
			readers.Go(func() (err error) {
				h.During, err = reads.latency(whole, dirs[0])
				return err
			})
			time.Sleep(warmUp)
		}
		began := time.Now()
		err := s.heal(ctx)
		h.Time = time.Since(began)
		over()
		if err := errors.Join(err, readers.Wait()); err != nil {
			return out, err
		}
		if o.Simulate {
			if err := checkWords(dirs[0], each); err != nil {
				return out, err
			}
		}
		fmt.Fprintf(o.Progress, "%s: %d MiB lost, whole again after %v\n", name, h.Lost>>20, h.Time.Round(time.Millisecond))
		out = append(out, h)
	}
	return out, nil
}

// rebuildRate returns how many bytes a second a rebuild could restore if nothing but the disks took time. For each
// lost MiB it reads k and writes one, at random places of all stores.
func (o HealOptions) rebuildRate(ctx context.Context, dir string) (int64, error) {
	k := int(o.Scheme.K)
	w, err := fio{"--bs=1M", "--rw=randrw", fmt.Sprint("--rwmixread=", 100*k/(k+1)), "--direct=1", "--size=64M", fmt.Sprint("--numjobs=", o.Targets), "--unlink=1", "--time_based", "--runtime=5"}.bytes(ctx, dir)
	return int64(float64(w.Bytes) / float64(k+1) / w.Time.Seconds()), err
}

// A healCluster loses its targets from the last to the first.
type healCluster struct {
	*harness.Cluster
	scheme placement.Scheme
	left   int
	lost   rfs.TargetID
}

func (o HealOptions) newCluster(ctx context.Context, dir string) (harness.System, error) {
	dev := node.DevOptions{Targets: o.Targets, Scheme: o.Scheme.String()}
	if o.Simulate {
		dev.Capacity = int64(slices.Max(o.Sizes)) << 20 * 4
		dev.Disk = vfs.NewRepeats(vfs.OS, dev.Capacity*int64(o.Targets))
	}
	s, err := harness.StartCluster(ctx, dir, harness.ClusterOptions{Embedded: dev})
	if err != nil {
		return nil, err
	}
	return &healCluster{Cluster: s, scheme: o.Scheme, left: o.Targets}, nil
}

func (c *healCluster) share() float64 {
	return float64(c.scheme.Width()) / float64(c.scheme.K) / float64(c.left)
}

func (c *healCluster) lose(ctx context.Context) (n int64, err error) {
	c.left--
	host := c.Dev.Target(c.left).Node().ID
	m, err := c.Dev.Admin().Meta.RefreshMap(ctx)
	if err != nil {
		return 0, err
	}
	for i := range m.Targets {
		if t := &m.Targets[i]; t.Node == host {
			c.lost, n = t.ID, t.Used
		}
	}
	err = errors.Join(c.Dev.StopTarget(c.left), os.RemoveAll(filepath.Join(c.Dev.Dir(), fmt.Sprint("node", c.left+1))))
	if err == nil {
		_, err = c.Dev.WaitMap(ctx, func(m *placement.Map) bool { return !m.IsUp(c.lost) })
	}
	return n, err
}

// heal drains the stopped target at once, instead of waiting for the timeout after which it counts as lost.
func (c *healCluster) heal(ctx context.Context) error {
	if err := c.Dev.Admin().Meta.Drain(ctx, c.lost, false); err != nil {
		return err
	}
	_, err := c.Dev.WaitMap(ctx, func(m *placement.Map) bool { return m.Degraded() == 0 })
	return err
}

// A healGluster is a volume whose bricks are replaced by new ones.
type healGluster struct {
	*harness.Gluster
	next int
	size int64 // of the brick that was lost
}

func newHealGluster(ctx context.Context, dir string) (harness.System, error) {
	s, err := harness.NewGluster(ctx, dir)
	if err != nil {
		return nil, err
	}
	return &healGluster{Gluster: s.(*harness.Gluster)}, nil
}

func (g *healGluster) share() float64 { return 1. / 4 }

func (g *healGluster) brick(i int) string { return filepath.Join(g.Dir, fmt.Sprint("brick", i)) }

// lose ends the process of the brick.
func (g *healGluster) lose(context.Context) (n int64, err error) {
	if g.size, err = treeSize(g.brick(g.next)); err != nil {
		return 0, err
	}
	for _, pid := range g.Processes() {
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if slices.Contains(strings.Split(string(args), "\x00"), g.brick(g.next)) {
			return g.size, syscall.Kill(pid, syscall.SIGKILL)
		}
	}
	return 0, fmt.Errorf("no process serves %s", g.brick(g.next))
}

// heal replaces the brick, and waits until the new brick holds 99% of the bytes that were lost.
func (g *healGluster) heal(ctx context.Context) error {
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	old, brick := g.brick(g.next), g.brick(g.next)+"new"
	g.next++
	if err := g.Command(ctx, "volume", "replace-brick", "v", host+":"+old, host+":"+brick, "commit", "force"); err != nil {
		return err
	}
	if err := os.RemoveAll(old); err != nil {
		return err
	}
	if err := g.Command(ctx, "volume", "heal", "v", "full"); err != nil {
		return err
	}
	for {
		n, err := treeSize(brick)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if n >= g.size/100*99 {
			return nil
		}
		if !pause.For(ctx, 100*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// treeSize returns the space that the files below dir take.
func treeSize(dir string) (n int64, err error) {
	seen := map[uint64]bool{}
	err = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if info, err := d.Info(); err == nil && info.Mode().IsRegular() {
			if st := info.Sys().(*syscall.Stat_t); !seen[st.Ino] { // GlusterFS links each file twice
				seen[st.Ino] = true
				n += st.Blocks * 512
			}
		}
		return nil
	})
	return n, err
}

// HealTable prints a row for each loss.
func HealTable(w io.Writer, list []Heal) {
	t := harness.NewTable(w, "file system", "GB lost", "clients", "rebuild time", "rebuild, MB/s", "disks alone, MB/s",
		"reads before the rebuild: p50, p99", "during the rebuild", "rise of p99")
	ms := func(l Latency) string {
		return fmt.Sprintf("%.2f, %.2f ms", l.P50.Seconds()*1e3, l.P99.Seconds()*1e3)
	}
	for _, h := range list {
		row := []any{h.System, fmt.Sprintf("%.2f", float64(h.Lost)/1e9), "none", h.Time.Round(10 * time.Millisecond), int(float64(h.Lost) / 1e6 / h.Time.Seconds()), h.Disks / 1e6, "", "", ""}
		if h.Disks == 0 {
			row[5] = "simulated"
		}
		if h.Busy {
			row[2], row[6], row[7] = "read", ms(h.Before), ms(h.During)
			row[8] = fmt.Sprintf("x %.2f", float64(h.During.P99)/max(1, float64(h.Before.P99)))
		}
		t.Add(row...)
	}
	t.Print()
}
