package harness

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"

	"golang.org/x/sys/unix"
)

// A Netns is the path of a network namespace, which stands for a machine.
type Netns string

// Here is the network namespace of this process.
const Here Netns = ""

const threadNetns = "/proc/thread-self/ns/net"

// NewNetns makes a network namespace that lives as long as the Workdir. It needs root.
func (w *Workdir) NewNetns() (n Netns, _ error) {
	err := onBorrowedThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		f, err := os.Open(threadNetns)
		if err == nil {
			w.OnClose(f.Close)
			n = Netns(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()))
		}
		return err
	})
	return n, err
}

// Enter calls do inside n, which must come from NewNetns. Sockets and devices that do creates stay in the namespace.
func (n Netns) Enter(do func() error) error {
	f, err := os.Open(string(n))
	if err != nil {
		return err
	}
	defer f.Close()
	return onBorrowedThread(func() error {
		if err := unix.Setns(int(f.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return do()
	})
}

// onBorrowedThread calls do on a thread whose namespace it may change, and restores the namespace afterwards.
func onBorrowedThread(do func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		home, err := os.Open(threadNetns)
		if err == nil {
			defer home.Close()
			err = do()
			if unix.Setns(int(home.Fd()), unix.CLONE_NEWNET) == nil { // a thread that stays locked is never used again
				runtime.UnlockOSThread()
			}
		}
		done <- err
	}()
	return <-done
}

// Dial connects from within the namespace. The address must not be a host name.
func (n Netns) Dial(ctx context.Context, network, address string) (c net.Conn, err error) {
	err = n.Enter(func() (err error) { c, err = new(net.Dialer).DialContext(ctx, network, address); return err })
	return c, err
}

// Listen listens within the namespace.
func (n Netns) Listen(network, address string) (l net.Listener, err error) {
	err = n.Enter(func() (err error) { l, err = net.Listen(network, address); return err })
	return l, err
}

// command returns a command that runs in the namespace.
func (n Netns) command(ctx context.Context, argv ...string) *exec.Cmd {
	if n != Here {
		argv = append([]string{"nsenter", "--net=" + string(n)}, argv...)
	}
	return exec.CommandContext(ctx, argv[0], argv[1:]...)
}
