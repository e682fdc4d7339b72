package verbs

import (
	"errors"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCloseEndsAWaitThatHasBegun(t *testing.T) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	e, err := newEventFD(fd, "test")
	if err != nil {
		t.Fatal(err)
	}
	err = e.wait(t.Context(), func() bool {
		go e.close()
		return false
	}, func() error { return syscall.EAGAIN })
	if !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}
