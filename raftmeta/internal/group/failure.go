package group

import (
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"
)

// storeFailure is the reason why a store can be written no more. Pebble then wants the process to end, but the process
// may also run storage targets. So only the goroutine that met the error ends, and with it the replica's loop and its
// leadership. Nothing writes the store any more: the log has all that was promised.
type storeFailure struct {
	once     sync.Once
	happened chan struct{} // closed once err is set
	err      error
}

func newStoreFailure() *storeFailure { return &storeFailure{happened: make(chan struct{})} }

func (f *storeFailure) set(err error) {
	f.once.Do(func() {
		f.err = err
		close(f.happened)
	})
}

// load returns the error, or nil while there is none.
func (f *storeFailure) load() error {
	select {
	case <-f.happened:
		return f.err
	default:
		return nil
	}
}

// recoverPanic is deferred around writes to the store, where Pebble panics with errors of the disk. Any other panic is a
// bug.
func (f *storeFailure) recoverPanic() {
	x := recover()
	err, ok := x.(error)
	var bug runtime.Error
	switch {
	case x == nil:
	case !ok || errors.As(err, &bug):
		panic(x)
	default:
		f.set(err)
	}
}

// stopped sets the replica's error when the store has ended the loop.
func (g *Group) stopped() {
	if err := g.failure.load(); err != nil && g.err == nil {
		g.err = fmt.Errorf("metadata replica %d stopped: its store in %s cannot be written: %w; see to the disk, then restart rfsd", g.ID(), g.cfg.Dir, err)
		g.log.Error("metadata replica stopped", "replica", g.ID(), "err", g.err)
	}
}

// abandonTime is how long a store that failed may take to close.
const abandonTime = 5 * time.Second

// abandon closes as much as possible of a store that failed. Pebble may wait for ever for something that the failure has
// stopped.
func (g *Group) abandon() error {
	closed := make(chan error, 1)
	go func() {
		defer g.failure.recoverPanic()
		closed <- g.close()
	}()
	select {
	case err := <-closed:
		return err
	case <-time.After(abandonTime):
		return g.Err()
	}
}
