package syscalls

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestAgainEndsAtTheFirstOtherResult(t *testing.T) {
	results := []error{unix.EINTR, &os.PathError{Err: unix.EINTR}, unix.EIO, nil}
	err := Again(func() (err error) {
		err, results = results[0], results[1:]
		return err
	})
	if !errors.Is(err, unix.EIO) {
		t.Fatalf("got %v, want EIO", err)
	}
}

func TestPeer(t *testing.T) {
	at := &net.UnixAddr{Name: filepath.Join(t.TempDir(), "s")}
	l, err := net.ListenUnix("unix", at)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.DialUnix("unix", nil, at)
	if err != nil {
		t.Fatal(err)
	}
	if cred, err := Peer(conn); err != nil || int(cred.Pid) != os.Getpid() || int(cred.Uid) != os.Geteuid() {
		t.Errorf("got %+v, %v; want this process", cred, err)
	}
	conn.Close()
	if _, err := Peer(conn); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a closed connection gives %v", err)
	}
}
