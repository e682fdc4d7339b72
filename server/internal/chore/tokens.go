package chore

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// TakeTokens takes n tokens of a semaphore, and returns the function that gives them back. It never waits while it
// holds some of them, so two callers cannot block each other.
func TakeTokens(ctx context.Context, tokens chan struct{}, n int) (release func(), err error) {
	held := 0
	release = func() {
		for ; held > 0; held-- {
			<-tokens
		}
	}
	for held < n {
		if held == 0 {
			select {
			case tokens <- struct{}{}:
				held++
				continue
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		select {
		case tokens <- struct{}{}:
			held++
		default:
			release()
			if !pause.For(ctx, 10*time.Millisecond) {
				return nil, ctx.Err()
			}
		}
	}
	return release, nil
}
