package broadcast

import (
	"testing"
	"testing/synctest"
)

func TestARoundEndsWithoutAnAgentThatCannotDie(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stuck, killed := &round{over: make(chan struct{})}, make(chan struct{}), false
		defer close(stuck)
		r.running.Go(func() { <-stuck })
		if r.end(func() { killed = true }); !killed {
			t.Error("the agent was not killed")
		}
	})
}
