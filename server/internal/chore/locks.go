package chore

import (
	"context"
	"sync"
)

// Locks is a set of mutexes, one for each name. A wait for a lock can be cancelled through its context, so a lock may
// be held for long. The zero value is ready to use.
type Locks[K comparable] struct {
	mu   sync.Mutex
	held map[K]heldLock
}

type heldLock struct {
	done chan struct{}
	ask  func() // tells the holder to give way; nil if the holder cannot be preempted
}

// Lock locks a name, and returns the function that unlocks it.
func (k *Locks[K]) Lock(ctx context.Context, name K) (unlock func(), err error) {
	_, unlock, err = k.LockUntilWanted(ctx, name, false)
	return unlock, err
}

// LockUntilWanted locks a name. If patient is true, the holder can be preempted: the returned context is cancelled
// when a caller that is not patient wants the lock.
func (k *Locks[K]) LockUntilWanted(ctx context.Context, name K, patient bool) (turn context.Context, unlock func(), err error) {
	for {
		k.mu.Lock()
		held, busy := k.held[name]
		if !busy {
			mine := heldLock{done: make(chan struct{})}
			turn = ctx
			if patient {
				turn, mine.ask = context.WithCancel(ctx)
			}
			if k.held == nil {
				k.held = make(map[K]heldLock)
			}
			k.held[name] = mine
			k.mu.Unlock()
			return turn, func() {
				k.mu.Lock()
				delete(k.held, name)
				k.mu.Unlock()
				close(mine.done)
				if patient {
					mine.ask() // frees the context
				}
			}, nil
		}
		k.mu.Unlock()
		if held.ask != nil && !patient {
			held.ask()
		}
		select {
		case <-held.done:
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}
