package chore

import (
	"testing"
	"testing/synctest"
)

// A caller that waits for several tokens leaves the free ones to others.
func TestTakeTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens, taken := make(chan struct{}, 5), make(chan func(), 2)
		for range 2 {
			go func() {
				release, err := TakeTokens(t.Context(), tokens, 3)
				if err != nil {
					t.Error(err)
				}
				taken <- release
			}()
		}
		for range 2 {
			release := <-taken
			if synctest.Wait(); len(tokens) != 3 || len(taken) != 0 {
				t.Errorf("%d callers hold %d tokens", 1+len(taken), len(tokens))
			}
			release()
		}
		if len(tokens) != 0 {
			t.Errorf("%d tokens were not given back", len(tokens))
		}
	})
}
