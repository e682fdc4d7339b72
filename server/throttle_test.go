package server

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// A simDisk serves chunks of up to 128 KiB on the channel that is free first.
type simDisk struct {
	free    []time.Duration // when each channel is free
	latency func(r *rand.Rand) time.Duration
	perByte time.Duration
}

func rotating() *simDisk {
	return &simDisk{make([]time.Duration, 1), func(r *rand.Rand) time.Duration { return time.Duration(2+10*r.Float64()) * time.Millisecond }, 5}
}

func flash() *simDisk {
	return &simDisk{make([]time.Duration, 8), func(r *rand.Rand) time.Duration {
		if r.IntN(200) == 0 {
			return time.Millisecond // it erases blocks
		}
		return time.Duration(70+40*r.Float64()) * time.Microsecond
	}, 2}
}

// serve returns when a request of n bytes ends.
func (d *simDisk) serve(r *rand.Rand, now time.Duration, n int) (end time.Duration) {
	part := n
	if len(d.free) > 1 {
		part = min(n, 128<<10)
	}
	for ; n > 0; n -= part {
		i := slices.Index(d.free, slices.Min(d.free))
		d.free[i] = max(d.free[i], now) + d.latency(r) + time.Duration(part)*d.perByte
		end = max(end, d.free[i])
	}
	return end
}

// A simEvent happens at a simulated time.
type simEvent struct {
	at time.Duration
	do func(now time.Duration)
}

type simEvents []simEvent

func (e simEvents) Len() int           { return len(e) }
func (e simEvents) Less(i, j int) bool { return e[i].at < e[j].at }
func (e simEvents) Swap(i, j int)      { e[i], e[j] = e[j], e[i] }
func (e *simEvents) Push(x any)        { *e = append(*e, x.(simEvent)) }
func (e *simEvents) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

// simClients read from a disk, either at random times or each again after its last read.
type simClients struct {
	rate    float64 // reads a second
	threads int
	bytes   int
}

func (c simClients) String() string {
	if c.threads > 0 {
		return fmt.Sprintf("threads that always read %d KiB: %d", c.bytes>>10, c.threads)
	}
	return fmt.Sprintf("%.0f reads of %d KiB a second", c.rate, c.bytes>>10)
}

// A claimer returns the claim of a simulated task.
type claimer func(*traffic) claim

func moving(*traffic) claim       { return claim{period: taskPeriod} }
func rebuilding(x *traffic) claim { return claim{period: taskPeriod, allowance: &x.share} }
func atRisk(x *traffic) claim     { return claim{period: noPeriod, allowance: &x.share} }

// simulate runs a disk with clients and with some callers that always have a background task of 1 MiB. It returns
// the 99th percentile of the clients' latency, and the tasks done in a second.
func simulate(d *simDisk, load simClients, callers int, claimAt claimer, length time.Duration) (p99 time.Duration, rate float64) {
	r := rand.New(rand.NewPCG(1, 2))
	var events simEvents
	at := func(t time.Duration, do func(time.Duration)) { heap.Push(&events, simEvent{t, do}) }
	x := newTraffic(time.Time{})
	begin := length / 4 // of the measurement
	var latency []time.Duration
	class, _ := classOf(wire.OpRead, 0, load.bytes)
	read := func(now time.Duration, then func(time.Duration)) {
		at(d.serve(r, now, load.bytes), func(end time.Duration) {
			x.throttle.observe(class, end-now, end)
			if now > begin {
				latency = append(latency, end-now)
			}
			then(end)
		})
	}
	var arrive, again func(time.Duration)
	arrive = func(now time.Duration) {
		read(now, func(time.Duration) {})
		at(now+time.Duration(r.ExpFloat64()/load.rate*float64(time.Second)), arrive)
	}
	again = func(now time.Duration) { read(now, again) }
	if load.rate > 0 {
		at(0, arrive)
	}
	for range load.threads {
		at(0, again)
	}
	var asked []time.Duration // of the callers that wait
	var work func(time.Duration)
	done, retry := 0, never
	work = func(now time.Duration) {
		for len(asked) > 0 {
			k, pause := x.begin(now, asked[0], claimAt(&x))
			if pause > 0 {
				if retry <= now || now+pause < retry {
					retry = now + pause
					due := retry
					at(due, func(now time.Duration) {
						if retry == due {
							work(now)
						}
					})
				}
				return
			}
			asked = asked[1:]
			at(d.serve(r, now, 1<<20), func(end time.Duration) {
				x.end(k, end, 1<<20, false)
				if end > begin {
					done++
				}
				asked = append(asked, end)
				work(end)
			})
		}
	}
	if asked = make([]time.Duration, callers); callers > 0 {
		at(0, work)
	}
	for len(events) > 0 && events[0].at < length {
		e := heap.Pop(&events).(simEvent)
		e.do(e.at)
	}
	if slices.Sort(latency); len(latency) > 0 {
		p99 = latency[len(latency)*99/100]
	}
	return p99, float64(done) / (length - begin).Seconds()
}

// Background work uses a disk that has no clients, costs clients at most a fifth of their 99th percentile, and never stops.
// A rebuild gets a fifth of the disk, unless the clients alone would fill it, and leaves them most of the rest.
func TestThrottle(t *testing.T) {
	for _, disk := range []struct {
		name   string
		make   func() *simDisk
		length time.Duration
		most   float64 // MiB/s that the disk gives
		loads  []simClients
	}{
		{"rotating", rotating, testseed.Steps(8*time.Minute, 20*time.Minute), 1000 / (7 + 5.2), []simClients{
			{rate: 10, bytes: 4 << 10}, {rate: 40, bytes: 4 << 10}, {rate: 80, bytes: 4 << 10},
			{threads: 1, bytes: 4 << 10}, {threads: 4, bytes: 4 << 10}, {threads: 2, bytes: 1 << 20},
		}},
		{"flash", flash, testseed.Steps(3*time.Second, 10*time.Second), 8 * 1000 / (8 * (0.095 + 0.262)), []simClients{
			{rate: 1000, bytes: 4 << 10}, {rate: 10000, bytes: 4 << 10}, {threads: 4, bytes: 4 << 10}, {threads: 2, bytes: 1 << 20},
		}},
	} {
		_, idle := simulate(disk.make(), simClients{}, 8, moving, disk.length)
		t.Logf("%s: %.0f of %.0f MiB/s while it is idle", disk.name, idle, disk.most)
		if idle < 0.8*disk.most {
			t.Errorf("%s: background work gets %.0f of %.0f MiB/s while there are no clients", disk.name, idle, disk.most)
		}
		for _, load := range disk.loads {
			without, _ := simulate(disk.make(), load, 0, moving, disk.length)
			with, rate := simulate(disk.make(), load, 8, moving, disk.length)
			worst, urgent := simulate(disk.make(), load, 8, atRisk, disk.length)
			slowed, rebuilt := simulate(disk.make(), load, 8, rebuilding, disk.length)
			t.Logf("| %s, %v | %.3g | %.3g | %.1f | %.3g | %.0f | %.3g | %.0f |", disk.name, load, without.Seconds()*1e3, with.Seconds()*1e3, rate,
				slowed.Seconds()*1e3, rebuilt, worst.Seconds()*1e3, urgent)
			if share := rebuilt / disk.most; share > 0.35 || share < 0.2 && load.rate > 0 || share < 0.1 {
				t.Errorf("%s, %+v: a rebuild gets %.2f of the disk", disk.name, load, share)
			}
			if float64(with) > 1.2*float64(without) {
				t.Errorf("%s, %+v: background work raises the 99th percentile from %v to %v", disk.name, load, without, with)
			}
			if rate < 0.9/taskPeriod.Seconds() || urgent < 0.2*disk.most {
				t.Errorf("%s, %+v: %.1f tasks a second, and %.1f urgent ones", disk.name, load, rate, urgent)
			}
		}
	}
}

// Background work leaves the processors to clients while requests wait for them, never stops, and comes back afterwards.
func TestThrottleOfProcessors(t *testing.T) {
	h := newThrottle()
	h.window = maxWindow // the disk has time
	now := time.Hour
	class, _ := classOf(wire.OpRead, 0, 4096)
	const took = 10 * time.Millisecond
	// work returns the share of time in which tasks are under way during the last of many.
	work := func(busy bool) float64 {
		begun, idle := now, time.Duration(0)
		for i := range 100 {
			if i == 90 {
				begun, idle = now, 0
			}
			h.observe(class, time.Millisecond, now)
			for asked := now; ; {
				pause := h.begin(now, asked, taskPeriod)
				if pause == 0 {
					break
				}
				now, idle = now+pause, idle+pause
				h.observe(class, time.Millisecond, now)
			}
			now += took
			h.end(took, now, busy)
		}
		return 1 - float64(idle)/float64(now-begun)
	}
	if x := work(true); x > 0.02 || x < 0.9*float64(took)/float64(taskPeriod+took) {
		t.Errorf("while requests wait for processors, background work goes on for %.3f of the time", x)
	}
	if x := work(false); x < 0.9 {
		t.Errorf("while they do not, it goes on for %.3f of the time", x)
	}
	work(true)
	if pause := h.begin(now+2*idleAfter, now, taskPeriod); pause != 0 {
		t.Errorf("without clients, it waits for %v", pause)
	}
}
