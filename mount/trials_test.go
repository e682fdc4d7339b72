package mount

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyStreamsUseTheTrialsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = trialBurst + trialRate/2
		var p pageTrials
		try := func(first, rest int, closes bool) bool {
			var x trial
			ok := p.begin(&x, size)
			p.read(&x, first)
			if p.read(&x, rest); closes {
				p.end(&x)
			}
			return ok
		}
		for range 10 {
			if !try(16<<10, size, false) || !try(smallFile, 0, true) {
				t.Fatal("files that were read in short calls, or only in part, have emptied the bucket")
			}
		}
		if !try(smallFile, size, true) || try(smallFile, 0, true) {
			t.Error("want a trial for the first stream, and none after it")
		}
		if time.Sleep(time.Second); !try(smallFile, 0, true) {
			t.Error("the bucket does not fill again")
		}
		for n, want := range map[int64]int{140_000: 1000, 4 << 20: 7} {
			var node pageTrials
			cached := 0
			for range 1000 {
				if node.begin(new(trial), n) {
					cached++
				}
			}
			if cached != want {
				t.Errorf("%d of 1000 open files of %d bytes are on trial, want %d", cached, n, want)
			}
		}
	})
}
