package chore

import (
	"context"
	"sync"
)

// Locks are locks by name. Waiting for one ends with its context, so that they suit long work. The zero value is ready.
type Locks[K comparable] struct {
	mu   sync.Mutex
	held map[K]heldLock
}

type heldLock struct {
	done chan struct{}
	ask  func() // asks the holder for the lock; nil: the holder will not be long
}

// Lock locks a name, and returns the function that unlocks it.
func (k *Locks[K]) Lock(ctx context.Context, name K) (unlock func(), err error) {
	_, unlock, err = k.LockUntilWanted(ctx, name, false)
	return unlock, err
}

// LockUntilWanted locks a name. A patient caller gets a context that ends when an impatient one wants the lock.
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
