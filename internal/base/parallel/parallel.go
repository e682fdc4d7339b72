// Package parallel runs the iterations of a loop concurrently, waits for all of them, and collects their errors.
package parallel

import (
	"errors"
	"sync"
)

// For calls f for each i in [0, n) and returns the joined errors. The argument most limits the number of concurrent
// calls. An error does not stop the other calls.
func For(n, most int, f func(i int) error) error {
	errs := make([]error, n)
	free := make(chan struct{}, most)
	var wg sync.WaitGroup
	for i := range n {
		free <- struct{}{}
		wg.Go(func() {
			GrowStack()
			errs[i] = f(i)
			<-free
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Each is For over the elements of a slice.
func Each[T any](xs []T, most int, f func(T) error) error {
	return For(len(xs), most, func(i int) error { return f(xs[i]) })
}
