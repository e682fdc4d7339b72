package trace

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

func call(addr string, from, to time.Duration) Step {
	return Step{From: from, To: to, Addr: addr, Call: Call{Name: Name{ID: 1}, Took: to - from}}
}

func timeByAddr(steps []Step) map[string]time.Duration {
	by := map[string]time.Duration{}
	for _, s := range steps {
		by[s.Addr] += s.To - s.From
	}
	return by
}

func TestTheCallThatEndedLastGetsTheTime(t *testing.T) {
	var w Work
	for _, s := range []Step{call("fast", 0, 5*ms), call("slow", 0, 50*ms), call("inside", 10*ms, 20*ms), call("next", 40*ms, 70*ms), call("last", 80*ms, 90*ms)} {
		w.Note(s)
	}
	got := timeByAddr(w.between(0, 100*ms, nil))
	if len(got) != 3 || got["slow"] != 40*ms || got["next"] != 30*ms || got["last"] != 10*ms {
		t.Errorf("got %v", got)
	}
}

func TestManyCallsKeepTheirTimeAndTheSlowOne(t *testing.T) {
	for _, w := range []*Work{{}, {background: true}} {
		at := time.Duration(0)
		for i := range 1000 {
			addr, took := "fast", 2*ms
			if i == 900 {
				addr, took = "slow", time.Second
			}
			w.Note(call(addr, at, at+took))
			at += took
		}
		steps := w.between(0, at, nil)
		if got := timeByAddr(steps); len(steps) > maxSteps || got["slow"] < time.Second || got["slow"] > 1200*ms || got["fast"]+got["slow"] != at {
			t.Errorf("background %v: %d steps with %v of %v", w.background, len(steps), got, at)
		}
	}
}

func TestAWaitTakesOverTheCallsOfItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var op Work
		var task Task
		c, began := NewClient(), Now()
		task.BeginIn(t.Context(), &c.WriteBack)
		time.Sleep(100 * ms)
		wait := WaitFor(op.In(t.Context()), &c.WriteBack)
		time.Sleep(30 * ms)
		Of(&task).Note(call("target", began, Now()))
		time.Sleep(20 * ms)
		wait.End()
		steps := op.between(began, Now(), nil)
		if got := timeByAddr(steps); len(steps) != 2 || got["target"] != 30*ms || got[""] != 20*ms || steps[1].Part != Queue {
			t.Errorf("got %+v", steps)
		}
	})
}

func TestAHeartbeatHasTheSlowestUntilItIsAnswered(t *testing.T) {
	c := NewClient()
	for i := range uint64(100) {
		c.Ended(&Work{ID: i}, time.Duration(i)*ms, Op{Name: "read"})
	}
	c.Ended(&Work{ID: 1000}, 0, Op{Name: "write", Error: strings.Repeat("é", 5000)})
	ids := func(budget int) (all []uint64) {
		for _, r := range c.Reports(budget) {
			all = append(all, r.ID)
		}
		return all
	}
	want := []uint64{1000, 99, 98, 97, 96, 95, 94, 93}
	if first, again := ids(8000), ids(8000); !slices.Equal(first, want) || !slices.Equal(again, want) {
		t.Errorf("got %v and %v, want %v", first, again, want)
	}
	if got := ids(100); !slices.Equal(got, []uint64{99}) {
		t.Errorf("100 bytes have %v", got)
	}
	if c.Answered(); len(ids(8000)) != 0 {
		t.Error("answered operations are reported again")
	}
}

func TestTheLongestOperationFitsAReport(t *testing.T) {
	s := call(strings.Repeat("h", 100), time.Hour, 2*time.Hour)
	s.Call.Name, s.Call.Target[0], s.Call.Failed = Name{1<<64 - 1, 1<<64 - 1, 64}, 1, true
	b, err := json.Marshal(Op{Name: "removexattr", Error: strings.Repeat("e", maxError), Steps: slices.Repeat([]Step{s}, maxSteps)})
	if err != nil || len(b) > MaxOp {
		t.Errorf("%d bytes, %v", len(b), err)
	}
}

func TestOpsAreBoundedAndForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ops Ops
		all := func() []ClientOp { return ops.Find(1<<30, func(*ClientOp) bool { return true }) }
		ops.Add(ClientOp{Report: Report{Took: SlowOp}, Client: "earlier"})
		time.Sleep(time.Minute)
		for i := range 10_000 * MaxReports {
			ops.Add(ClientOp{Report: Report{Took: time.Second + time.Duration(i)}})
		}
		if got := all(); len(got) != maxSlow+1 || got[0].Took != time.Second+10_000*MaxReports-1 || got[maxSlow].Client != "earlier" {
			t.Errorf("%d operations, the first %+v", len(got), got[0])
		}
		if time.Sleep(Memory + period); len(all()) != 0 {
			t.Error("operations are kept for longer than Memory")
		}
	})
}

func TestAMissingRecordIsTheNetworksOnlyIfNoneWasDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRequests()
		time.Sleep(time.Minute)
		for i := range uint64(maxRequests + 1) {
			go func() {
				var timer Timer
				timer.Begin(Name{ID: i + 1}, r)
				timer.Enter(Disk)
				time.Sleep(40*ms + time.Duration(i))
				timer.End()
			}()
		}
		time.Sleep(5 * time.Minute)
		a := r.Find([]Name{{ID: 1}, {ID: 2}})
		for _, x := range []struct {
			id   uint64
			ago  time.Duration
			want Split
		}{
			{2, 5 * time.Minute, Split{Disk: 40*ms + 1, Network: 60*ms - 1}},
			{1, 5 * time.Minute, Split{Unknown: 40 * ms, Network: 60 * ms}},
			{1, time.Minute, Split{Network: 100 * ms}},
			{1, 7 * time.Minute, Split{Unknown: 100 * ms}}, // before the daemon's start
		} {
			if got, _ := a.Explain(Call{Name: Name{ID: x.id}, Took: 100 * ms}, x.ago); got != x.want {
				t.Errorf("id %d, %v ago: got %v, want %v", x.id, x.ago, got, x.want)
			}
		}
	})
}

// fastWrite does what tracing adds to a PREPARE, the request with the most parts, on a mount and in a daemon.
func fastWrite(ctx context.Context, c *Client, timer *Timer, r *Requests) {
	w := Of(ctx)
	began := Now()
	timer.Begin(Name{ID: w.ID}, r)
	timer.Enter(Disk)
	timer.Enter(Network).Leave()
	timer.End()
	c.Ended(w, Now()-began, Op{Name: "write"})
}

// The test holds the shared locks: it hangs if a fast operation needs one.
func TestFastOperationsAllocateNothingAndShareNoLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, r, timer, ctx := NewClient(), NewRequests(), new(Timer), (&Work{ID: 1}).In(t.Context())
		c.mu.Lock()
		c.WriteBack.mu.Lock()
		r.slowest.mu.Lock()
		if n := testing.AllocsPerRun(100, func() {
			defer WaitFor(ctx, &c.WriteBack).End()
			fastWrite(ctx, c, timer, r)
		}); n != 0 {
			t.Errorf("%v allocations", n)
		}
	})
}

func BenchmarkFastWrite(b *testing.B) {
	c, r, timer, ctx := NewClient(), NewRequests(), new(Timer), (&Work{ID: 1}).In(b.Context())
	for b.Loop() {
		fastWrite(ctx, c, timer, r)
	}
}

// BenchmarkFromCache is what tracing adds to an operation without a call.
func BenchmarkFromCache(b *testing.B) {
	c, w := NewClient(), &Work{ID: 1}
	for b.Loop() {
		c.Ended(w, time.Microsecond, Op{Name: "read"})
	}
}
