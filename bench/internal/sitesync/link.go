package sitesync

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// A link joins two network namespaces that it has made. It carries their IP packets from one TUN device to the other, so that TCP meets the delay, the
// rate and the losses as on a real one. Not each kernel has netem for that.
type link struct {
	ends  [2]end
	delay atomic.Int64 // ns, one way
	rate  atomic.Int64 // bytes a second, each way; 0: any
	down  atomic.Bool
	work  sync.WaitGroup
}

// An end is a namespace, whose address is 10.0.0.1 or 10.0.0.2.
type end struct {
	namespace, tun *os.File
	sent           atomic.Int64 // bytes that have reached the other end
}

const mtu = 65000

func address(end int) string { return fmt.Sprint("10.0.0.", end+1) }

func newLink() (*link, error) {
	l := new(link)
	for i := range l.ends {
		e := &l.ends[i]
		err := inThread(e.create)
		if err == nil {
			// Linux gives TCP too little memory for a long link.
			err = run(e.command("sh", "-ec", fmt.Sprintf(`ip link set lo up; ip address add %s/30 dev far; ip link set far mtu %d txqueuelen 5000 up
				for f in rmem wmem; do echo 4096 131072 67108864 > /proc/sys/net/ipv4/tcp_$f; done`, address(i), mtu)))
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("make a network namespace with a TUN device, which takes root: %w", err), l.close())
		}
	}
	l.carry(&l.ends[0], &l.ends[1])
	l.carry(&l.ends[1], &l.ends[0])
	return l, nil
}

// inThread calls f in a thread that ends with it.
func inThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		done <- f()
	}()
	return <-done
}

func (e *end) create() (err error) {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	if e.namespace, err = os.Open("/proc/thread-self/ns/net"); err != nil {
		return err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	request, err := unix.NewIfreq("far")
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	e.tun = os.NewFile(uintptr(fd), "tun")
	return err
}

func (e *end) command(args ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), e.namespace.Fd())}, args...)...)
}

// enter calls f in the namespace. Sockets that it makes stay there.
func (e *end) enter(f func() error) error {
	return inThread(func() error {
		if err := unix.Setns(int(e.namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return f()
	})
}

func run(c *exec.Cmd) error {
	var said strings.Builder
	c.Stderr = &said
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", c.Args[len(c.Args)-1], err, &said)
	}
	return nil
}

// carry moves packets one way. As a router does, it drops those that would wait for longer than a round trip.
func (l *link) carry(from, to *end) {
	type packet struct {
		bytes *[mtu]byte
		n     int
		due   time.Time
	}
	queue, free := make(chan packet, 1<<14), &sync.Pool{New: func() any { return new([mtu]byte) }}
	l.work.Go(func() {
		defer close(queue)
		var busy time.Time // the link has sent all packets then
		for b := free.Get().(*[mtu]byte); ; {
			n, err := from.tun.Read(b[:])
			if err != nil {
				return
			}
			now, delay, rate := time.Now(), time.Duration(l.delay.Load()), l.rate.Load()
			if busy.Before(now) {
				busy = now
			}
			if l.down.Load() || busy.Sub(now) > 2*delay {
				continue
			}
			if rate > 0 {
				busy = busy.Add(time.Duration(int64(n) * int64(time.Second) / rate))
			}
			queue <- packet{b, n, busy.Add(delay)}
			b = free.Get().(*[mtu]byte)
		}
	})
	l.work.Go(func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			if _, err := to.tun.Write(p.bytes[:p.n]); err == nil {
				from.sent.Add(int64(p.n))
			}
			free.Put(p.bytes)
		}
	})
}

func (l *link) sent() [2]int64 { return [2]int64{l.ends[0].sent.Load(), l.ends[1].sent.Load()} }

func (l *link) close() (err error) {
	for i := range l.ends {
		for _, f := range []*os.File{l.ends[i].tun, l.ends[i].namespace} {
			if f != nil {
				err = errors.Join(err, f.Close())
			}
		}
	}
	l.work.Wait()
	return err
}
