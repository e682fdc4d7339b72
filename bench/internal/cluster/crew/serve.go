package crew

import (
	"context"
	"encoding/json"
	"io"
	"sync"

	"rfs/internal/agent"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
)

// A Worker carries out orders of type O, one at a time.
type Worker[O any] interface {
	Do(ctx context.Context, order O) (answer any, err error)
	// Progress may be called while Do runs.
	Progress() Progress
	// Close removes everything that the worker has made.
	Close() error
}

// Serve gives w the orders that arrive on in, until in or ctx ends. Then it closes w.
func Serve[O any](ctx context.Context, node string, in io.Reader, out io.Writer, w Worker[O]) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var mu sync.Mutex
	send := func(m message, err error) {
		if err != nil {
			m.Error, m.Code = err.Error(), cli.ExitCode(err)
		}
		mu.Lock()
		defer mu.Unlock()
		if writeMessage(out, node, m) != nil {
			stop() // the run is gone
		}
	}
	var beats sync.WaitGroup
	alive, die := context.WithCancel(context.Background())
	beats.Go(func() {
		for ok := true; ok; ok = pause.For(alive, beatEvery) {
			send(message{Kind: beat, Progress: w.Progress()}, nil)
		}
	})
	orders := make(chan O)
	go func() {
		defer stop()
		agent.ReadOrders(ctx, in, orders)
	}()
	for ctx.Err() == nil {
		select {
		case o := <-orders:
			if b, err := do(ctx, w, o); ctx.Err() == nil {
				send(message{Kind: answer, Answer: b}, err)
			}
		case <-ctx.Done():
		}
	}
	err := w.Close()
	die()
	beats.Wait()
	send(message{Kind: farewell}, err)
}

func do[O any](ctx context.Context, w Worker[O], order O) ([]byte, error) {
	v, err := w.Do(ctx, order)
	if err != nil {
		return nil, err
	}
	return json.Marshal(v)
}
