package parallel

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestEachIsBoundedAndGoesOnAfterErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var begun atomic.Int32
		goOn, done := make(chan struct{}), make(chan error)
		go func() {
			done <- Each([]error{io.EOF, nil, nil, io.ErrShortWrite, nil}, 2, func(err error) error {
				begun.Add(1)
				<-goOn
				return err
			})
		}()
		synctest.Wait()
		if n := begun.Load(); n != 2 {
			t.Errorf("%d calls at a time, want 2", n)
		}
		close(goOn)
		if err := <-done; !errors.Is(err, io.EOF) || !errors.Is(err, io.ErrShortWrite) || begun.Load() != 5 {
			t.Errorf("%d calls returned %v, want 5 and both errors", begun.Load(), err)
		}
	})
}
