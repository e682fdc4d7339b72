package demo

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs/bench"
)

func TestLongPhasesShowProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		run := &bench.Run{Out: &out}
		for name, bytes := range map[string]int64{"copy": 400, "stop": 0} {
			err := do(t.Context(), run, name, 1, bytes, func(_ context.Context, p bench.Progress) error {
				p(0, bytes/4)
				time.Sleep(3 * time.Second)
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		if text := out.String(); !strings.Contains(text, "  copy: 25% after 2s\ncopy ") || !strings.Contains(text, "  stop: waiting after 2s\nstop ") || len(run.Phases) != 2 {
			t.Error(text)
		}
	})
}
