package load

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"golang.org/x/sys/unix"

	"rfs/bench/internal/cluster/crew"
	"rfs/internal/cli"
	"rfs/internal/host"
)

// A task is the work of one rank in one phase. All functions except step are optional.
type task struct {
	prepare func() // runs on the rank's thread, outside the measured time
	begin   func() error
	step    func(ctx context.Context, i int64) (ops, bytes int64, err error)
	finish  func() error
	release func() // runs in any case, outside the measured time
}

// errLast is returned by a task's last step.
var errLast = errors.New("the last step")

// NewHistogram returns an empty histogram for Sample.Latencies.
func NewHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(64, int64(time.Hour), 2) }

// A team is the ranks of a node in one phase. Each is a goroutine that waits for laps.
type team struct {
	ranks []*rank
	steps int64
	ended sync.WaitGroup

	// These are set from the first lap on.
	cpu, nodeCPU time.Duration // CPU time used before the first lap
	stopSampling func() [][2]int64
}

type rank struct {
	task
	laps      chan func(*rank)
	latencies *hdrhistogram.Histogram
	steps     int64
	finished  bool

	ops, bytes atomic.Int64
	_          [64]byte // padding against false sharing between ranks
}

// newTeam starts the ranks. If threads is set, each rank gets its own thread and Go processor, to behave like an IOR
// process.
func newTeam(tasks []task, steps int64, threads bool) *team {
	t := &team{steps: steps}
	if threads {
		runtime.GOMAXPROCS(len(tasks) + 2)
		_ = cli.RestMonitor(Tick) // no goroutine waits for the processor of a rank
	} else {
		runtime.SetDefaultGOMAXPROCS()
		_ = cli.RestMonitor(cli.MonitorSlack)
	}
	var started sync.WaitGroup
	for _, task := range tasks {
		r := &rank{task: task, laps: make(chan func(*rank), 1), latencies: NewHistogram()}
		t.ranks = append(t.ranks, r)
		started.Add(1)
		t.ended.Go(func() {
			if threads {
				ownThread()
			}
			if r.prepare != nil {
				r.prepare()
			}
			started.Done()
			for lap := range r.laps {
				lap(r)
			}
			if r.release != nil {
				r.release()
			}
		})
	}
	started.Wait()
	return t
}

// ownThread locks the goroutine to a thread that exits with it. It blocks Go's preemption signal on that thread,
// because the signal would interrupt FUSE requests.
func ownThread() {
	runtime.LockOSThread()
	var set unix.Sigset_t
	set.Val[0] = 1 << (unix.SIGURG - 1)
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &set, nil)
}

// run lets all ranks run a lap. The first error stops them all.
func (t *team) run(ctx context.Context, l Lap) (d Done, err error) {
	if t.stopSampling == nil {
		t.cpu, t.nodeCPU = cpuTimes()
		t.stopSampling = t.sample()
	}
	l.Steps = cmp.Or(l.Steps, t.steps)
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var lap sync.WaitGroup
	lap.Add(len(t.ranks))
	start := time.Now()
	for _, r := range t.ranks {
		r.laps <- func(r *rank) {
			defer lap.Done()
			if err := r.run(ctx, l, start); err != nil {
				fail(err)
			}
		}
	}
	lap.Wait()
	p := t.progress()
	d = Done{Ops: p.Ops, Bytes: p.Bytes, Time: time.Since(start)}
	for _, r := range t.ranks {
		d.Steps, d.Waiting = max(d.Steps, r.steps), d.Waiting || !r.finished
	}
	return d, context.Cause(ctx)
}

func (r *rank) run(ctx context.Context, l Lap, start time.Time) error {
	if r.steps == 0 && r.begin != nil {
		if err := r.begin(); err != nil {
			return err
		}
	}
	for now := time.Since(start); !r.finished && r.steps < l.Steps; {
		ops, bytes, err := r.step(ctx, r.steps)
		last := errors.Is(err, errLast)
		if err = cmp.Or(err, ctx.Err()); err != nil && !last {
			return err
		}
		before := now
		now = time.Since(start)
		_ = r.latencies.RecordValue(int64(min(now-before, time.Hour)))
		r.steps++
		r.ops.Add(ops)
		r.bytes.Add(bytes)
		late := l.Stonewall > 0 && now >= l.Stonewall
		if late && l.WearOut {
			return nil
		}
		if late || last {
			break
		}
	}
	if r.finished {
		return nil
	}
	if r.finished = true; r.finish != nil {
		return r.finish()
	}
	return nil
}

func (t *team) progress() (p crew.Progress) {
	for _, r := range t.ranks {
		p.Ops += r.ops.Load()
		p.Bytes += r.bytes.Load()
	}
	return p
}

// sample records the progress of each Tick until stop is called.
func (t *team) sample() (stop func() [][2]int64) {
	end, result := make(chan struct{}), make(chan [][2]int64)
	start := time.Now()
	go func() {
		var line [][2]int64
		var before crew.Progress
		ticks := time.NewTicker(Tick)
		defer ticks.Stop()
		for {
			select {
			case <-ticks.C:
			case <-end:
				result <- line
				return
			}
			// A busy node can miss ticks. Spread the progress evenly over all ticks that have passed.
			p, n := t.progress(), max(int64(time.Since(start)/Tick)-int64(len(line)), 1)
			for range n {
				line = append(line, [2]int64{(p.Ops - before.Ops) / n, (p.Bytes - before.Bytes) / n})
			}
			before = p
		}
	}()
	return sync.OnceValue(func() [][2]int64 {
		close(end)
		return <-result
	})
}

// cpuTimes returns the CPU time of this process and of its machine. Those that cannot be read are 0.
func cpuTimes() (own, node time.Duration) {
	own, _ = host.ProcessCPU()
	node, _ = host.MachineCPU()
	return own, node
}

// collect ends the ranks, and returns their measurements.
func (t *team) collect() (s Sample, err error) {
	own, node := cpuTimes()
	s = Sample{CPU: own - t.cpu, NodeCPU: node - t.nodeCPU, Timeline: t.stopSampling()}
	t.end()
	all := NewHistogram()
	for _, r := range t.ranks {
		all.Merge(r.latencies)
	}
	s.Latencies, err = all.Encode(hdrhistogram.V2CompressedEncodingCookieBase)
	return s, err
}

func (t *team) end() {
	if t.stopSampling != nil {
		t.stopSampling()
	}
	for _, r := range t.ranks {
		close(r.laps)
	}
	t.ended.Wait()
}
