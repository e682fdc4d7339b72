package chore

import (
	"context"
	"errors"
	"sync"
	"testing"
)

// Background work on a stripe ends when other work wants the stripe, and goes on afterwards.
func TestBackgroundLetsOthersGoFirst(t *testing.T) {
	const one = 1
	var locks Locks[int]
	turn, unlock, err := locks.LockUntilWanted(t.Context(), one, true)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		free, err := locks.Lock(t.Context(), one)
		if err != nil {
			t.Error(err)
			return
		}
		free()
	})
	<-turn.Done()
	unlock()
	wg.Wait()
	if turn, unlock, err = locks.LockUntilWanted(t.Context(), one, true); err != nil {
		t.Fatal(err)
	}
	defer unlock()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := locks.LockUntilWanted(ctx, one, true); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if turn.Err() != nil {
		t.Error("background work gives the stripe to other background work")
	}
}
