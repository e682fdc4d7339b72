package handover

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const format = 1

// perByte is below the kernel's limit of 253 descriptors for one sendmsg(2).
const perByte = 200

var magic = [4]byte{'r', 'f', 's', 'H'}

type header struct {
	Magic               [4]byte
	Format, Descriptors uint32
	Length              uint64
}

// Descriptors go along with a message. The sender keeps its own, and the receiver owns the copies.
type Descriptors []int

// An FD refers to one of a message's Descriptors. The first is 1, and 0 stands for none.
type FD int

// Add adds a descriptor, which must stay open until the message is sent.
func (ds *Descriptors) Add(fd int) FD {
	*ds = append(*ds, fd)
	return FD(len(*ds))
}

// AddConn is Add for a file or a socket. It returns 0 if that is closed.
func (ds *Descriptors) AddConn(c syscall.Conn) (n FD) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { n = ds.Add(int(fd)) })
	}
	return n
}

// Get returns a descriptor, or -1.
func (ds Descriptors) Get(n FD) int {
	if n < 1 || int(n) > len(ds) {
		return -1
	}
	return ds[n-1]
}

// Send sends a message. After an error, the connection is of no further use.
func Send(ctx context.Context, c *net.UnixConn, message any, ds Descriptors) error {
	defer endWith(ctx, c)()
	var body bytes.Buffer
	if err := gob.NewEncoder(&body).Encode(message); err != nil {
		return err
	}
	err := binary.Write(c, binary.BigEndian, header{magic, format, uint32(len(ds)), uint64(body.Len())})
	for some := range slices.Chunk(ds, perByte) {
		if err == nil {
			_, _, err = c.WriteMsgUnix([]byte{0}, unix.UnixRights(some...), nil)
		}
	}
	if err == nil {
		_, err = body.WriteTo(c)
	}
	return explain(ctx, err)
}

// Receive fills in the next message. After an error, the connection is of no further use.
func Receive(ctx context.Context, c *net.UnixConn, message any) (ds Descriptors, err error) {
	defer endWith(ctx, c)()
	var h header
	switch err := binary.Read(c, binary.BigEndian, &h); {
	case err != nil:
		return nil, explain(ctx, err)
	case h.Magic != magic:
		return nil, errors.New("the other process is no mount of rfs")
	case h.Format > format:
		return nil, fmt.Errorf("the other process has format %d of the handover, and this one %d: unmount to go back to an earlier release", h.Format, format)
	}
	for err == nil && len(ds) < int(h.Descriptors) {
		ds, err = receiveRights(c, ds)
	}
	if err == nil {
		err = gob.NewDecoder(io.LimitReader(c, int64(h.Length))).Decode(message)
	}
	return ds, explain(ctx, err)
}

func receiveRights(c *net.UnixConn, ds Descriptors) (Descriptors, error) {
	rights := make([]byte, unix.CmsgSpace(4*perByte))
	_, n, flags, _, err := c.ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return ds, err
	}
	all, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(all) != 1 || flags&unix.MSG_CTRUNC != 0 {
		return ds, errors.New("descriptors are missing: raise the mount's limit of open files with prlimit")
	}
	more, err := unix.ParseUnixRights(&all[0])
	return append(ds, more...), err
}

// Ask sends a message, and returns the Answer or its error.
func Ask(ctx context.Context, c *net.UnixConn, message any, ds Descriptors) (a Answer, err error) {
	if err = Send(ctx, c, message, ds); err != nil && !errors.Is(err, ErrGone) { // it may have left its reason
		return a, err
	}
	if _, err = Receive(ctx, c, &a); err != nil {
		return a, err
	}
	return a, Error(a.Error)
}

// ErrGone says that the other process has closed its end.
var ErrGone = errors.New("the other process has ended")

func endWith(ctx context.Context, c *net.UnixConn) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
}

func explain(ctx context.Context, err error) error {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, unix.EPIPE), errors.Is(err, unix.ECONNRESET):
		return ErrGone
	}
	return err
}

// Pair returns the two ends of a new connection. The second is for another process.
func Pair() (*net.UnixConn, *os.File, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	c, err := Conn(ends[0])
	if err != nil {
		return nil, nil, errors.Join(err, unix.Close(ends[1]))
	}
	return c, os.NewFile(uintptr(ends[1]), "handover"), nil
}

// Conn takes over the descriptor of a connected Unix socket.
func Conn(fd int) (*net.UnixConn, error) { return adopt[*net.UnixConn](fd, net.FileConn) }

// Listener takes over the descriptor of a listening Unix socket.
func Listener(fd int) (*net.UnixListener, error) {
	return adopt[*net.UnixListener](fd, net.FileListener)
}

func adopt[T, I any](fd int, from func(*os.File) (I, error)) (none T, _ error) {
	if fd < 0 {
		return none, unix.EBADF
	}
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()
	x, err := from(f)
	if t, ok := any(x).(T); ok || err != nil {
		return t, err
	}
	return none, unix.ENOTSOCK
}
