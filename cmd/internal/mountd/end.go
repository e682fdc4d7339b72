package mountd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"rfs/mount"
)

// After the kernel has unmounted the file system, the process of the mount writes what is unwritten and ends its session. `rfs umount`
// waits for that, by a socket without a file:
//
//	rfs mount     listens on @rfs-mount-MAJOR:MINOR until all is written
//	rfs umount    connects, unmounts, and reads until the connection ends. Nobody has to accept it

// Unmount unmounts dir and, unless lazy, waits until all is written. With rmdir it removes dir in between. It tells notice of a long wait.
func Unmount(ctx context.Context, dir string, lazy, rmdir bool, notice io.Writer) error {
	wait := func() error { return nil }
	if !lazy {
		wait = AwaitEnd(ctx, dir, notice)
	}
	err := mount.Detach(dir, lazy)
	if err != nil {
		return err
	}
	if rmdir {
		err = os.Remove(dir)
	}
	return errors.Join(err, wait())
}

// endSocket returns the name of the socket of the mount at dir.
func endSocket(dir string) (string, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st)
	return fmt.Sprintf("@rfs-mount-%d:%d", st.Dev_major, st.Dev_minor), err
}

// announceEnd lets others wait for the end of the mount at dir: the caller then closes the listener.
func announceEnd(dir string) (net.Listener, error) {
	name, err := endSocket(dir)
	if err != nil {
		return nil, err
	}
	return new(net.ListenConfig).Listen(context.Background(), "unix", name)
}

// AwaitEnd returns a function that waits for the end of the mount at dir, or of ctx. It does not wait for processes that announce
// none: those that died, of the first release, and of `rfs dev`.
func AwaitEnd(ctx context.Context, dir string, notice io.Writer) (wait func() error) {
	name, err := endSocket(dir)
	if err != nil {
		return func() error { return nil }
	}
	c, err := new(net.Dialer).DialContext(ctx, "unix", name)
	if err != nil {
		return func() error { return nil }
	}
	return func() error {
		defer c.Close()
		defer context.AfterFunc(ctx, func() { _ = c.Close() })()
		defer time.AfterFunc(2*time.Second, func() {
			fmt.Fprintf(notice, "rfs: %s is unmounted; waiting until its unwritten data is written\n", dir)
		}).Stop()
		_, _ = io.Copy(io.Discard, c)
		return ctx.Err()
	}
}
