// Package sitesync is `rfs-bench sync`. It compares a repeated `rfs sync` between two clusters with the first one and
// with rsync, and measures how much of a long link it fills.
package sitesync

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
)

// Options say how much Measure measures. A size of 0 leaves its part out.
type Options struct {
	Files     int   // number of 1 KiB files
	MiB       int   // size of the large file, in which one MiB changes
	LinkMiB   int   // data to send over the long link
	Rate      int64 // of the long link, in bytes a second
	RoundTrip time.Duration
	Command   string // path of rfs
	Daemon    string // path of rfsd
	Dir       string // for the clusters' data and the mounts
	Progress  io.Writer
}

// A Row is one run.
type Row struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	Bytes   int64   `json:"link_bytes"` // both ways
	// OfTime and OfBytes compare a run with the first one of its tree.
	OfTime  float64 `json:"of_first_time,omitempty"`
	OfBytes float64 `json:"of_first_bytes,omitempty"`
	// Filled is the utilization of the long link in its busier direction, not counting the time that it was down.
	Filled float64 `json:"filled,omitempty"`
}

// Table prints the rows.
func Table(w io.Writer, rows []Row) {
	percent := func(part float64) string {
		if part == 0 {
			return ""
		}
		return fmt.Sprintf("%.3g%%", 100*part)
	}
	t := harness.NewTable(w, "run", "time", "time / first sync", "bytes on the link", "bytes / first sync", "use of the link")
	for _, r := range rows {
		t.Add(r.Name, fmt.Sprintf("%.2f s", r.Seconds), percent(r.OfTime), cli.Bytes(r.Bytes), percent(r.OfBytes), percent(r.Filled))
	}
	t.Print()
}

// Measure runs all measurements.
func (o Options) Measure(ctx context.Context) (_ []Row, err error) {
	s := &sites{Options: o, ctx: ctx}
	if s.work, err = harness.NewWorkdir(o.Dir, filepath.Dir(o.Command)); err != nil {
		return nil, err
	}
	defer func() {
		if err = errors.Join(err, s.work.Stop()); err == nil || ctx.Err() != nil || s.link == nil {
			err = errors.Join(err, s.work.Close())
		} else {
			err = fmt.Errorf("%w; the logs and the data stay in %s", err, s.work.Dir)
		}
	}()
	for _, step := range []func() error{s.start, s.manyFiles, s.largeFile, s.longLink} {
		if err := step(); err != nil {
			return s.rows, err
		}
	}
	return s.rows, nil
}

// measure adds the row of a run.
func (s *sites) measure(name string, first *Row, breaks bool, run func() error) (Row, error) {
	ctx, end := context.WithCancel(s.ctx)
	var breaker sync.WaitGroup
	var down time.Duration
	if breaks {
		breaker.Go(func() { down = s.breakLink(ctx) })
	}
	fmt.Fprintf(s.Progress, "%s\n", name)
	s.output = s.Progress
	defer func() { s.output = nil }()
	before, began := s.link.sent(), time.Now()
	err := run()
	took, after := time.Since(began), s.link.sent()
	end()
	breaker.Wait()
	r := Row{Name: name, Seconds: took.Seconds(), Bytes: after[0] - before[0] + after[1] - before[1]}
	if first != nil {
		r.OfTime, r.OfBytes = r.Seconds/first.Seconds, float64(r.Bytes)/float64(first.Bytes)
	}
	if rate := s.link.rate.Load(); rate > 0 {
		r.Filled = float64(max(after[0]-before[0], after[1]-before[1])) / float64(rate) / (took - down).Seconds()
	}
	s.rows = append(s.rows, r)
	return r, err
}

// A step is a shell command that changes the near tree, and a command line that is measured after the change.
type step struct{ name, change, line string }

// steps measures each step relative to the first. At the end it checks that both clusters have the same tree.
func (s *sites) steps(tree string, all ...step) error {
	var first *Row
	for _, x := range all {
		if err := s.shell(x.change); err != nil {
			return err
		}
		r, err := s.measure(x.name, first, false, func() error { return s.shell(x.line) })
		if err != nil {
			return err
		} else if first == nil {
			first = &r
		}
	}
	return s.shell(fmt.Sprintf("rfs diff near/%s far/%[1]s", tree))
}

const filesInDir = 1000

func (s *sites) manyFiles() error {
	if s.Files == 0 {
		return nil
	}
	fmt.Fprintf(s.Progress, "making %d files\n", s.Files)
	name := func(i int) string { return fmt.Sprintf("near/many/data/%d/%d", i/filesInDir, i) }
	err := parallel.For((s.Files+filesInDir-1)/filesInDir, 4, func(dir int) error {
		err := os.MkdirAll(filepath.Dir(s.work.Path(name(dir*filesInDir))), 0o755)
		for i := dir * filesInDir; i < min((dir+1)*filesInDir, s.Files) && err == nil; i++ {
			err = errors.Join(s.ctx.Err(), os.WriteFile(s.work.Path(name(i)), fmt.Appendf(nil, "%1024d", i), 0o644))
		}
		return err
	})
	if err != nil {
		return err
	}
	change := ""
	for i := range 10 {
		change += fmt.Sprintf("echo more >> %s; sync %[1]s; ", name(i*s.Files/10))
	}
	const line = "rfs sync --delete near/many/ far:/many"
	return s.steps("many", step{fmt.Sprint(s.Files, " files: first sync"), "", line}, step{"10 files changed", change, line}, step{"none changed", "", line},
		step{"10 files changed, rsync -a", change, "rsync -a near/many/ far/many"}, step{"after rsync", "", line}, step{"all renamed", "mv near/many/data near/many/new", line})
}

func (s *sites) largeFile() error {
	if s.MiB == 0 {
		return nil
	}
	write := func(at, mib int) string {
		return fmt.Sprintf("mkdir -p near/large; dd if=/dev/urandom of=near/large/f bs=1M seek=%d count=%d conv=notrunc,fsync", at, mib)
	}
	const line = "rfs sync near/large/ far:/large"
	return s.steps("large", step{fmt.Sprint(s.MiB, " MiB: first sync"), write(0, s.MiB), line}, step{"1 MiB changed", write(s.MiB/2, 1), line},
		step{"another MiB changed", write(s.MiB/3, 1), line}, step{"1 MiB changed, rsync -a", "sleep 1; " + write(s.MiB/4, 1), "rsync -a near/large/ far/large"}) // rsync compares whole seconds
}

func (s *sites) longLink() error {
	if s.LinkMiB == 0 {
		return nil
	}
	if err := s.shell(fmt.Sprintf("mkdir near/long; for i in $(seq 32); do head -c %d /dev/urandom > near/long/$i; done", s.LinkMiB<<20/32)); err != nil {
		return err
	}
	s.link.delay.Store(int64(s.RoundTrip / 2))
	s.link.rate.Store(s.Rate)
	rfsSync := func(paths string) func() error { return func() error { return s.shell("rfs sync " + paths) } }
	for _, x := range []struct {
		name   string
		run    func() error
		breaks bool
	}{
		{fmt.Sprintf("%d MiB over %v and %s/s: one TCP stream", s.LinkMiB, s.RoundTrip, cli.Bytes(s.Rate)), s.stream, false},
		{"sync to the far cluster", rfsSync("near/long/ far:/long"), false},
		{"sync from it", rfsSync("far:/long/ near/back"), false},
		{"down for 3 s after each 7 s: one TCP stream", s.stream, true},
		{"sync to the far cluster", rfsSync("near/long/ far:/broken"), true},
	} {
		if _, err := s.measure(x.name, nil, x.breaks, x.run); err != nil {
			return err
		}
	}
	s.link.rate.Store(0)
	s.link.delay.Store(0)
	return s.shell("diff -r near/long near/back; diff -r near/long far/broken")
}

// breakLink repeatedly takes the link down until ctx ends, and returns the total downtime.
func (s *sites) breakLink(ctx context.Context) (down time.Duration) {
	for pause.For(ctx, 7*time.Second) {
		began := time.Now()
		s.link.down.Store(true)
		pause.For(ctx, 3*time.Second)
		s.link.down.Store(false)
		down += time.Since(began)
	}
	return down
}

// stream sends zeros over the link.
func (s *sites) stream() error {
	l, err := s.link.ends[1].netns.Listen("tcp", address(1)+":0")
	if err != nil {
		return err
	}
	defer l.Close()
	out, err := s.link.ends[0].netns.Dial(s.ctx, "tcp", l.Addr().String())
	if err != nil {
		return err
	}
	defer out.Close()
	in, err := l.Accept()
	if err != nil {
		return err
	}
	defer in.Close()
	defer context.AfterFunc(s.ctx, func() { in.Close() })()
	go func() {
		all := net.Buffers(slices.Repeat([][]byte{make([]byte, 1<<20)}, s.LinkMiB))
		_, _ = all.WriteTo(out) // after an error, the reader fails with an early EOF
		out.Close()
	}()
	_, err = io.CopyN(io.Discard, in, int64(s.LinkMiB)<<20)
	return err
}
