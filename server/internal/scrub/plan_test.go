package scrub

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/chunkstore"
)

// The steps of a pass are even, and the pass ends in time also if the target was down for a third of it.
func TestScrubPlan(t *testing.T) {
	const every, used = 30 * 24 * time.Hour, 1 << 40
	begin := time.Unix(1_800_000_000, 0)
	for _, down := range []time.Duration{0, every / 3} {
		now, p := begin, plan{}
		p.Begin(now, false)
		first := p.pause(now, every, used)
		for p.Last.Ended.IsZero() {
			pause := p.pause(now, every, used)
			if down == 0 && (pause < first*9/10 || pause > first*11/10) && p.Pass.Space < used {
				t.Fatalf("a pause of %v, the first was %v", pause, first)
			}
			if now = now.Add(pause); p.Pass.Space == used/4 {
				now = now.Add(down)
			}
			p.add(p.Next, &chunkstore.Scrubbed{Blocks: 256, Space: stepBytes, Next: chunkstore.ScrubPlace{Slot: p.Next.Slot + 1}})
			if p.Pass.Space == used {
				p.end(now)
			}
		}
		if took := p.Last.Ended.Sub(begin); took > every || took < every*8/10 {
			t.Errorf("down for %v: the pass took %v", down, took)
		}
	}
	var p plan
	p.Begin(begin, false)
	if pause := p.pause(begin, every, 0); pause < every*8/10 {
		t.Errorf("an empty target reads again after %v", pause)
	}
	if p.late(begin.Add(every), every) || !p.late(begin.Add(every+1), every) {
		t.Error("a pass is late after the time that it may take, and not before")
	}
	if p.Begin(begin, true); p.pause(begin, every, used) != 0 {
		t.Error("a pass that was asked for waits")
	}
}

// A pass knows what it has not read, in whatever order it reads.
func TestSpans(t *testing.T) {
	rng := rand.New(rand.NewPCG(31, 32))
	span := func(from, to int) chunkstore.ScrubSpan {
		return chunkstore.ScrubSpan{From: chunkstore.ScrubPlace{Slot: rfs.SlotID(from)}, To: chunkstore.ScrubPlace{Slot: rfs.SlotID(to)}}
	}
	for range 20 {
		var p plan
		for read := make([]bool, 40); slices.Contains(read, false); {
			from := rng.IntN(len(read))
			to := min(from+1+rng.IntN(5), len(read))
			first := slices.Index(read[from:to], false)
			end := from + max(first, 0)
			for end < to && !read[end] {
				end++
			}
			if got, ok := p.unread(span(from, to)); ok != (first >= 0) || ok && got != span(from+first, end) {
				t.Fatalf("%d to %d of %v: %v, %v", from, to, read, got, ok)
			}
			p.cover(span(from, to))
			copy(read[from:], slices.Repeat([]bool{true}, to-from))
		}
		if len(p.Done) != 0 {
			t.Fatalf("spans are not merged: %v", p.Done)
		}
	}
}

// A target whose throttle admits only the steps that it must still has time for its pass.
func TestBusyTargetEndsItsPass(t *testing.T) {
	const every = 30 * 24 * time.Hour
	for _, used := range []int64{0, 1e12, 24e12, 60e12} {
		period := urgentPeriod(every, used)
		if took := period * time.Duration(used/stepBytes); took > every/2 || used <= 1e12 && period != urgentPeriod(0, used) {
			t.Errorf("%d bytes: a step in each %v, and the pass takes %v", used, period, took)
		}
	}
}

func TestAVersionCountsOnceInAPass(t *testing.T) {
	now, bad := time.Unix(1_800_000_000, 0), []chunkstore.BadVersion{{Key: rfs.ShardKey{Inode: 7}}}
	var p plan
	p.Begin(now, true)
	for pass := range 2 {
		for range 2 {
			p.found(bad, now)
			p.repaired(bad)
		}
		now = now.Add(time.Second)
		if p.end(now); p.Last.Bad != 1 || p.Last.Repaired != 1 || len(p.Found) != 1 {
			t.Errorf("pass %d: %+v, with %d findings", pass, p.Last, len(p.Found))
		}
	}
}
