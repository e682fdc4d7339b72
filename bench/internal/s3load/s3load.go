// Package s3load is `rfs-bench s3`. It measures PUT, GET, HEAD, DELETE and a listing, either on a given S3 endpoint,
// or on rfs-s3 and its peers, which it starts itself. All get the same requests from the same small client.
package s3load

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
	"rfs/internal/host"
)

// Options say what Measure measures.
type Options struct {
	Endpoint    *Endpoint     // nil: start the systems on this machine
	Bucket      string        // an existing bucket of Endpoint; empty: make one
	Large       int           // objects of 10 MiB
	Small       int           // objects of 10 KiB
	Keys        int           // empty objects that are listed
	Concurrency int           // requests under way; a listing has one
	Limit       time.Duration // a job starts no more requests after this time
	Rounds      int           // how often each system runs each job
	Only, Jobs  []string      // run only systems and jobs whose names contain one of these words; empty: all
	Dir         string        // for the data of the systems
	Progress    io.Writer
}

// A Measurement is one job on one system in one round.
type Measurement struct {
	Round   int           `json:"round"`
	System  string        `json:"system"`
	Job     string        `json:"job"`
	Ops     int           `json:"ops"`   // requests, or the keys of a listing
	Bytes   int64         `json:"bytes"` // 0 if the job measures operations
	Time    time.Duration `json:"ns"`
	CPU     time.Duration `json:"cpu_ns,omitempty"` // of the system's processes, with their background work; unknown for an Endpoint
	LoadCPU time.Duration `json:"load_cpu_ns"`      // of this process
}

type job struct {
	name string
	set  set
	do   op
}

// objectJobs lists the jobs for each set. The first job of each set is its PUT.
var objectJobs = [][]job{
	{{"PUT 10 MiB", large, (*load).put}, {"GET 10 MiB", large, (*load).get}},
	{{"PUT 10 KiB", small, (*load).put}, {"GET 10 KiB", small, (*load).get}, {"HEAD 10 KiB", small, (*load).head}, {"DELETE 10 KiB", small, (*load).delete}},
}

const listJob = "LIST, keys"

func (o Options) wants(j job) bool { return harness.HasWord(j.name, o.Jobs) }

// A run is one call of Measure.
type run struct {
	Options
	round int
	out   []Measurement
}

// Measure runs the jobs on each system in turn, round after round. It removes everything that it has made.
func (o Options) Measure(ctx context.Context) (_ []Measurement, err error) {
	var names []string
	for _, j := range slices.Concat(objectJobs...) {
		names = append(names, j.name)
	}
	if names = append(names, listJob); !slices.ContainsFunc(names, func(n string) bool { return harness.HasWord(n, o.Jobs) }) {
		return nil, cli.Usage("no job has one of the words %q in its name; the jobs are %q", o.Jobs, names)
	}
	id := "rfs-bench-" + strings.ToLower(rand.Text()[:10])
	systems, err := o.start(ctx, load{bucket: id, prefix: id + "/", conns: o.Concurrency})
	defer func() {
		for _, s := range systems {
			err = errors.Join(err, s.close())
		}
	}()
	if err != nil {
		return nil, err
	}
	noise() // generates the payload before any job is timed
	r := &run{Options: o}
	// The listings come last: a system may scan its objects in the background, which would slow the other jobs.
	for _, step := range []func(context.Context, *system) error{r.objects, r.listing} {
		for round, s := range harness.Rounds(o.Rounds, systems) {
			r.round = round
			if err := step(ctx, s); err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
		}
	}
	return r.out, nil
}

// objects runs the jobs of each set, and removes its objects. The later jobs use as many objects as PUT has made
// within the time limit.
func (r *run) objects(ctx context.Context, s *system) error {
	for _, jobs := range objectJobs {
		if !slices.ContainsFunc(jobs, r.wants) {
			continue
		}
		n := map[set]int{large: r.Large, small: r.Small}[jobs[0].set]
		for i, j := range jobs {
			if i > 0 && !r.wants(j) {
				continue
			}
			done, err := r.measure(ctx, s, j, func(ctx context.Context) (int, error) { return s.run(ctx, j.do, j.set, n) })
			if i == 0 {
				n = done
			} else if j.set.size > pieceSize && err == nil { // the GET has compared only the first piece
				_, err = s.run(ctx, (*load).verify, j.set, done)
			}
			if err != nil {
				return err
			}
		}
		if err := s.clear(); err != nil {
			return err
		}
		if _, err := s.idle(ctx); err != nil {
			return err
		}
	}
	return nil
}

// listing measures a listing. In the first round it creates the keys beforehand.
func (r *run) listing(ctx context.Context, s *system) error {
	j := job{name: listJob, set: listed}
	if !r.wants(j) {
		return nil
	}
	if r.round == 1 {
		fmt.Fprintf(r.Progress, "%-20s putting %d keys\n", s.name, r.Keys)
		if _, err := s.run(ctx, (*load).put, listed, r.Keys); err != nil {
			return err
		}
		if _, err := s.idle(ctx); err != nil {
			return err
		}
	}
	_, err := r.measure(ctx, s, j, func(ctx context.Context) (int, error) { return s.list(ctx, listed, r.Keys) })
	return err
}

// measure calls do, whose context ends at the time limit, and records the job if it is wanted.
func (r *run) measure(ctx context.Context, s *system, j job, do func(context.Context) (int, error)) (ops int, err error) {
	before, err1 := s.Usage()
	ownBefore, err2 := host.ProcessCPU()
	limited, cancel := context.WithTimeout(ctx, r.Limit)
	defer cancel()
	began := time.Now()
	ops, err = do(limited)
	took := time.Since(began)
	own, err3 := host.ProcessCPU()
	if err = errors.Join(err, err1, err2, err3, context.Cause(ctx)); err != nil {
		return 0, err
	}
	after, err := s.idle(ctx)
	m := Measurement{Round: r.round, System: s.name, Job: j.name, Ops: ops, Time: took, CPU: after.CPU - before.CPU, LoadCPU: own - ownBefore}
	if j.set == large {
		m.Bytes = int64(ops) * int64(large.size)
	}
	if err == nil && r.wants(j) {
		r.out = append(r.out, m)
		fmt.Fprintf(r.Progress, "%-20s %-14s %s, and the load %s\n", m.System, m.Job, m.text(), strings.TrimSpace(m.cost(m.LoadCPU)))
	}
	return ops, err
}

func (m Measurement) rate() float64 { return float64(m.Ops) / m.Time.Seconds() }

// text returns the rate, and the CPU time of the system if that is known.
func (m Measurement) text() string {
	text := fmt.Sprintf("%7.0f /s  ", m.rate())
	if m.Bytes > 0 {
		text = fmt.Sprintf("%7.3f GB/s", float64(m.Bytes)/1e9/m.Time.Seconds())
	}
	if m.CPU > 0 {
		text += " " + m.cost(m.CPU)
	}
	return text
}

// cost returns a CPU time per GiB or per operation.
func (m Measurement) cost(cpu time.Duration) string {
	if m.Bytes > 0 {
		return fmt.Sprintf("%6.2f s/GiB", cpu.Seconds()*(1<<30)/float64(m.Bytes))
	}
	return fmt.Sprintf("%6.0f us   ", cpu.Seconds()*1e6/float64(m.Ops))
}

// Table prints a row for each job and a column for each system, with the median round. The last columns divide the
// rate of the first system by that of each other one.
func Table(w io.Writer, list []Measurement) {
	var rows [][]Measurement
	for _, job := range harness.GroupBy(list, func(m Measurement) string { return m.Job }) {
		var row []Measurement
		for _, rounds := range harness.GroupBy(job, func(m Measurement) string { return m.System }) {
			row = append(row, harness.MedianRound(rounds, Measurement.rate, Measurement.plus))
		}
		rows = append(rows, row)
	}
	header := []any{"job"}
	for _, m := range rows[0] {
		header = append(header, m.System)
	}
	short := func(m Measurement) string { return strings.Fields(m.System)[0] }
	for _, m := range rows[0][1:] {
		header = append(header, short(rows[0][0])+" / "+short(m))
	}
	t := harness.NewTable(w, header...)
	for _, row := range rows {
		cells := []any{row[0].Job}
		for _, m := range row {
			cells = append(cells, m.text())
		}
		for _, m := range row[1:] {
			cells = append(cells, fmt.Sprintf("%.2f", row[0].rate()/m.rate()))
		}
		t.Add(cells...)
	}
	var legend []string
	if slices.ContainsFunc(list, func(m Measurement) bool { return m.CPU > 0 }) {
		legend = []string{"Beside each rate: CPU time of all processes of the system, per GiB or per operation, with their background work afterwards."}
	}
	t.Print(legend...)
}

// plus adds the work and the CPU time of another round.
func (m Measurement) plus(n Measurement) Measurement {
	m.Ops, m.Bytes, m.Time, m.CPU = m.Ops+n.Ops, m.Bytes+n.Bytes, m.Time+n.Time, m.CPU+n.CPU
	return m
}
