package scrub

import (
	"testing"
	"time"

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
			p.add(&chunkstore.Scrubbed{Blocks: 256, Space: stepBytes, End: p.Pass.Space == used-stepBytes}, now)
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
