package sitesync

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs/bench/internal/harness"
)

// A link joins two network namespaces. It copies their IP packets from one TUN device to the other, and adds the
// delay, the rate limit and the losses of a real link. The kernel could do that with netem, but not every kernel has
// it.
type link struct {
	ends  [2]end
	delay atomic.Int64 // ns, one way
	rate  atomic.Int64 // bytes per second in each direction; 0: unlimited
	down  atomic.Bool
	pumps sync.WaitGroup
}

// An end is a namespace, whose address is 10.0.0.1 or 10.0.0.2.
type end struct {
	netns harness.Netns
	tun   *os.File
	sent  atomic.Int64 // bytes that have reached the other end
}

const mtu = 65000

func address(end int) string { return fmt.Sprint("10.0.0.", end+1) }

// newLink makes two namespaces and a link between them, which work closes.
func newLink(ctx context.Context, work *harness.Workdir) (*link, error) {
	l := new(link)
	work.OnClose(l.close)
	for i := range l.ends {
		if err := l.ends[i].setUp(ctx, work, address(i)); err != nil {
			return nil, fmt.Errorf("make a network namespace with a TUN device, which takes root: %w", err)
		}
	}
	l.carry(&l.ends[0], &l.ends[1])
	l.carry(&l.ends[1], &l.ends[0])
	return l, nil
}

func (e *end) setUp(ctx context.Context, work *harness.Workdir, address string) (err error) {
	if e.netns, err = work.NewNetns(); err != nil {
		return err
	}
	if err := e.netns.Enter(e.openTUN); err != nil {
		return err
	}
	// By default Linux gives TCP too little memory for a long link.
	return work.Run(ctx, e.netns, fmt.Sprintf(`ip link set lo up; ip address add %s/30 dev far; ip link set far mtu %d txqueuelen 5000 up
		for f in rmem wmem; do echo 4096 131072 67108864 > /proc/sys/net/ipv4/tcp_$f; done`, address, mtu))
}

func (e *end) openTUN() error {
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

// carry moves packets one way. As a router does, it drops those that would wait for longer than a round trip.
func (l *link) carry(from, to *end) {
	type packet struct {
		bytes *[mtu]byte
		n     int
		due   time.Time
	}
	queue, free := make(chan packet, 1<<14), &sync.Pool{New: func() any { return new([mtu]byte) }}
	l.pumps.Go(func() {
		defer close(queue)
		var busy time.Time // when the link will have sent all queued packets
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
	l.pumps.Go(func() {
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
		if tun := l.ends[i].tun; tun != nil {
			err = errors.Join(err, tun.Close())
		}
	}
	l.pumps.Wait()
	return err
}
