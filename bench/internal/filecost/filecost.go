// Package filecost is `rfs-bench cost`. It measures the CPU time that a client and a server spend on the bytes of
// files, for each transport.
//
//	program --ring--> mount ==== transport ====> daemon with six targets
//
// With a real transport the daemon is a process, and the kernel counts the time. With Device both ends run in this
// process on verbs/sim. A CPU profile then tells them apart, and leaves out the work that an adapter and a drive do by
// themselves (profile.go).
package filecost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"rfs/bench"
	"rfs/bench/internal/harness"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/transport"
)

// Device is the name of the transport that stands for an RDMA adapter.
const Device = "device"

// Transports are the transports that can be measured.
var Transports = []string{config.ModeTCP, config.ModeRoCE, config.ModeDPDK, Device}

// Options say what Measure measures.
type Options struct {
	Transports []string
	MiB        int    // size of the file
	UnitMiB    int    // size of a shard
	Rounds     int    // number of times that all jobs run; their times add up
	Dir        string // for the stores
	Daemon     string // path of rfsd
	Profiles   string // directory that gets the CPU profiles of Device; empty: none
	Progress   io.Writer
}

// A Row is the sum of a job's rounds on one transport.
type Row struct {
	Transport string `json:"transport"`
	Job       string `json:"job"`
	Ops       int64  `json:"ops"`
	Size      int    `json:"op_bytes"`
	Client    Cost   `json:"client"` // of the program and the mount
	Server    Cost   `json:"server"`
	// Disk is the time of the store's system calls. It is known only for Device, where Server leaves it out.
	Disk time.Duration `json:"disk_ns,omitempty"`
	// Rest splits the time of both ends that is not needed, by the names of its parts. It is known only for Device.
	Rest map[string]time.Duration `json:"rest_ns,omitempty"`
}

// Cost is the CPU time of one end.
type Cost struct {
	CPU time.Duration `json:"cpu_ns"`
	// Needed is the part of CPU for checksums, parity and the copy from or to the program. It is known only for Device.
	Needed time.Duration `json:"needed_ns,omitempty"`
}

// A job is a step of bench.NamesWorker, with one part for each MiB of the file.
type job struct {
	name, step string
	size, ops  int // a part has ops operations of size bytes
}

var jobs = []job{
	{"write 1 MiB", "ring write", 1 << 20, 1},
	{"read 1 MiB", "ring read", 1 << 20, 1},
	{"read 1 MiB, 8 under way", "ring wide", 1 << 20, 1},
	{"read 4 KiB, 128 under way", "ring deep", 4 << 10, 64},
}

// Measure runs all jobs on each transport.
func (o Options) Measure(ctx context.Context) (rows []Row, _ error) {
	if o.MiB < 1 || o.Rounds < 1 {
		return nil, cli.Usage("--mib %d and --rounds %d: want more than 0 of each", o.MiB, o.Rounds)
	}
	if most := transport.MaxPayload >> 20; o.UnitMiB < 1 || o.UnitMiB > most {
		return nil, cli.Usage("--unit-mib %d: want 1 to %d", o.UnitMiB, most)
	}
	unknown := func(name string) bool { return !slices.Contains(Transports, name) }
	if len(o.Transports) == 0 || slices.ContainsFunc(o.Transports, unknown) {
		return nil, cli.Usage("--transport %q: want some of %s", o.Transports, strings.Join(Transports, ", "))
	}
	for _, name := range o.Transports {
		more, err := o.measure(ctx, name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		rows = append(rows, more...)
	}
	return rows, nil
}

// A bed is a mounted cluster.
type bed struct {
	Options
	transport string
	cluster   *harness.Cluster
	mount     string
}

func (o Options) measure(ctx context.Context, transport string) (rows []Row, err error) {
	work, err := harness.NewWorkdir(o.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, work.Close()) }()
	b := &bed{Options: o, transport: transport}
	if err := b.start(ctx, work); err != nil {
		return nil, err
	}
	for _, j := range jobs {
		rows = append(rows, Row{Transport: transport, Job: j.name, Size: j.size})
	}
	for round := range o.Rounds {
		fmt.Fprintf(o.Progress, "%s: round %d of %d\n", transport, round+1, o.Rounds)
		if err := b.round(ctx, round, rows); err != nil {
			return nil, err
		}
	}
	return rows, nil
}

// start starts and mounts the cluster. Goroutines pass their profile's label on to those that they start.
func (b *bed) start(ctx context.Context, work *harness.Workdir) (err error) {
	d := &harness.Daemons{Program: b.Daemon, Targets: []int{0, 6}, Slots: 64, Unit: uint32(b.UnitMiB) << 20, TCPOnly: true,
		Capacity: int64(b.MiB+1024) << 20, Data: &harness.DataNetwork{Mode: b.transport}}
	switch b.transport {
	case config.ModeDPDK:
		d.Data.ClientPort, d.Data.ServerPort = bench.SharedMemory(work.Dir, false), bench.SharedMemory(work.Dir, true)
	case Device:
		d.Data.Mode = config.ModeAuto
	}
	pprof.Do(ctx, pprof.Labels(endLabel, serverEnd), func(ctx context.Context) {
		b.cluster, err = harness.StartCluster(ctx, work.Dir, harness.ClusterOptions{Daemons: d})
	})
	if err != nil {
		return err
	}
	work.OnClose(b.cluster.Close)
	if err := b.cluster.RemoveSockets(); err != nil {
		return err
	}
	var dirs []string
	pprof.Do(ctx, pprof.Labels(endLabel, clientEnd), func(ctx context.Context) { dirs, err = b.cluster.Mount(ctx, 1) })
	if err != nil {
		return err
	}
	b.mount = dirs[0]
	// The first write sets up the links and maps the arenas.
	if _, err := harness.Work(ctx, jobs[0].step, b.mount, 0, min(b.MiB, 128), time.Hour); err != nil {
		return err
	}
	return b.awaitCarrier(ctx)
}

// awaitCarrier waits until the mount has a queue pair, if it is to have one. A port of DPDK comes up after a while.
func (b *bed) awaitCarrier(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	for {
		rdma, _, why := b.cluster.Links()
		if rdma > 0 || b.transport == config.ModeTCP {
			return nil
		}
		if !pause.For(ctx, 20*time.Millisecond) {
			return fmt.Errorf("the mount uses TCP instead: %s: %w", why, ctx.Err())
		}
	}
}

// round removes the file, and runs all jobs on a new one.
func (b *bed) round(ctx context.Context, round int, rows []Row) error {
	if err := harness.Shell(ctx, b.mount, "rm stream*").Run(); err != nil {
		return fmt.Errorf("remove the last round's file: %w", err)
	}
	if err := b.awaitDeletion(ctx); err != nil {
		return err
	}
	for i, j := range jobs {
		row := &rows[i]
		load := func() error {
			done, err := harness.Work(ctx, j.step, b.mount, 0, b.MiB, time.Hour)
			row.Ops += int64(done.Done * j.ops)
			if row.Client.CPU += done.CPU; b.transport == Device {
				row.addRest(ringPart, done.CPU)
			}
			return err
		}
		var err error
		if b.transport == Device {
			err = b.byProfile(row, fmt.Sprintf("%s-%d.pprof", strings.TrimPrefix(j.step, "ring "), round+1), load)
		} else {
			err = b.byProcess(row, load)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", j.name, err)
		}
	}
	return nil
}

// awaitDeletion gives the targets time to delete a removed file, so that no job is charged for it.
func (b *bed) awaitDeletion(ctx context.Context) error {
	if !pause.For(ctx, time.Duration(b.MiB)*3*time.Millisecond) {
		return context.Cause(ctx)
	}
	return nil
}

// byProcess adds to row the CPU time that the mount's process and the daemons spend during load.
func (b *bed) byProcess(row *Row, load func() error) error {
	add := func(sign int) error {
		client, err1 := harness.OwnUsage()
		server, err2 := harness.UsageOf(b.cluster.Pids())
		row.Client.CPU += time.Duration(sign) * client.CPU
		row.Server.CPU += time.Duration(sign) * server.CPU
		return errors.Join(err1, err2)
	}
	return errors.Join(add(-1), load(), add(1))
}

// byProfile is byProcess for a daemon in this process.
func (b *bed) byProfile(row *Row, name string, load func() error) error {
	data, cpu, err := record(load)
	if err == nil && b.Profiles != "" {
		err = os.WriteFile(filepath.Join(b.Profiles, name), data, 0o644)
	}
	if err != nil {
		return err
	}
	return row.addProfile(data, cpu)
}

// lineRate is 400 Gbit/s in bytes a second.
const lineRate = 50e9

// Table prints the CPU time of an operation, and the cores that follow from it.
func Table(w io.Writer, rows []Row) {
	t := harness.NewTable(w, "transport", "job", "client, us", "server, us", "needed: client, server, us",
		"both / needed", "store's system calls, us", "cores for 400 Gbit/s: client, server")
	for _, r := range rows {
		us := r.perOp
		cores := func(c Cost) float64 { return c.CPU.Seconds() / float64(r.Ops) * lineRate / float64(r.Size) }
		var needed, ratio, disk string
		if both := r.needed(); both > 0 {
			needed, disk = us(r.Client.Needed)+", "+us(r.Server.Needed), us(r.Disk)
			ratio = fmt.Sprintf("%.2f", float64(r.Client.CPU+r.Server.CPU)/float64(both))
		}
		t.Add(r.Transport, r.Job, us(r.Client.CPU), us(r.Server.CPU), needed, ratio, disk,
			fmt.Sprintf("%.1f, %.1f", cores(r.Client), cores(r.Server)))
	}
	t.Print("Times are CPU time for one operation. The cores are computed from them, for 400 Gbit/s of the files' bytes.")
}
