package dpdk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"rfs/cgo/dpdk"
	"rfs/verbs"
	"rfs/verbs/roce"
)

// Config says which ports to open, and how.
type Config struct {
	Ports  []Port
	MTU    int   // bytes of an IP packet. Default: 9000, or the most that the device can do
	Memory int64 // bytes for the packets of all ports. Default: 128 MiB
	NoHuge bool  // base pages instead of huge ones
	Log    *slog.Logger
}

// Port is one port.
type Port struct {
	// Device is a PCI address, or a virtual device with its arguments, as "net_memif0,role=client".
	Device  string
	Addr    netip.Prefix
	Gateway netip.Addr // for peers outside of the prefix; the zero Addr: none
	VLAN    int        // 0: none
	Core    int        // processor dedicated to polling; -1: none, and the thread sleeps when idle
}

// Name returns the name of the port's device, without its arguments.
func (p *Port) Name() string {
	name, _, _ := strings.Cut(p.Device, ",")
	return name
}

// Listing describes the ports of a Config without opening them (see roce.Listed), because only one process can open a
// port.
type Listing Config

// Names implements roce.Carriers.
func (l Listing) Names() (names []string, err error) {
	for _, p := range l.Ports {
		names = append(names, p.Name())
	}
	return names, nil
}

// Open implements roce.Carriers.
func (l Listing) Open(name string) (roce.Carrier, error) {
	for _, p := range l.Ports {
		if p.Name() == name {
			return roce.NewListed(p.Addr.Addr(), 0, cmp.Or(l.MTU, defaultMTU)), nil
		}
	}
	return nil, fmt.Errorf("%w %q", verbs.ErrNoDevice, name)
}

const (
	defaultMTU    = 9000
	defaultMemory = 128 << 20
)

// Carriers is a set of open ports. It implements roce.Carriers.
type Carriers struct {
	ports   []*port
	changed chan struct{} // has a value when a link has come up or gone down
}

// The environment of DPDK is set up once in a process, for all Carriers.
var environment struct {
	once sync.Once
	err  error
}

// Open opens ports. Their links may still be down.
func Open(cfg Config) (_ *Carriers, err error) {
	cfg.MTU = cmp.Or(cfg.MTU, defaultMTU)
	cfg.Memory = cmp.Or(cfg.Memory, defaultMemory)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	environment.once.Do(func() { environment.err = setUp(&cfg) })
	if environment.err != nil {
		return nil, environment.err
	}
	// Each port's thread occupies one of Go's processors while it polls. Other goroutines need one more, even if the
	// process has only a single CPU.
	if n := len(cfg.Ports) + 1; runtime.GOMAXPROCS(0) < n {
		runtime.GOMAXPROCS(n)
	}
	c := &Carriers{changed: make(chan struct{}, 1)}
	for _, p := range cfg.Ports {
		x, err := c.openPort(&cfg, p)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		c.ports = append(c.ports, x)
	}
	return c, nil
}

// setUp initializes DPDK's EAL. Devices are attached later, one by one, so the allow list has only a dummy address.
func setUp(cfg *Config) error {
	if err := dpdk.Load(); err != nil {
		return err
	}
	var cpus unix.CPUSet
	if err := unix.SchedGetaffinity(0, &cpus); err != nil {
		return fmt.Errorf("dpdk: processors: %w", err)
	}
	first := 0
	for !cpus.IsSet(first) {
		first++
	}
	args := []string{"rfs", "-a", "0000:00:00.0", "--lcores", "0@" + strconv.Itoa(first), "--no-telemetry", "--log-level", "error",
		"--file-prefix", "rfs" + strconv.Itoa(os.Getpid())}
	if cfg.NoHuge {
		// Without huge pages all memory is mapped here, in one piece. What is not used costs nothing.
		args = append(args, "--no-huge", "--no-shconf", "-m", strconv.FormatInt(2*cfg.Memory>>20+64, 10))
	} else {
		args = append(args, "--in-memory")
	}
	addressing, err := sysfs("/sys").addressing(cfg)
	if err != nil {
		return err
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: DPDK pins the thread, so it must exit with the goroutine
		done <- dpdk.Init(append(args, addressing...))
	}()
	err = <-done
	_ = os.Remove(dpdk.RuntimeDir()) // it is empty, and DPDK leaves it behind
	if err != nil && addressing != nil {
		return fmt.Errorf("dpdk: cannot set up the environment for a card without an IOMMU: %w: run as root, and reserve huge pages (dpdk-hugepages.py --setup 1G)", err)
	}
	if err != nil && !cfg.NoHuge {
		return fmt.Errorf("dpdk: cannot set up the environment: %w: reserve huge pages (dpdk-hugepages.py --setup 1G), or set dpdk.no_huge", err)
	}
	if err != nil {
		return fmt.Errorf("dpdk: cannot set up the environment: %w", err)
	}
	return nil
}

// Names implements roce.Carriers.
func (c *Carriers) Names() (names []string, err error) {
	for _, p := range c.ports {
		names = append(names, p.name)
	}
	return names, nil
}

// Open implements roce.Carriers. It fails while the port's link is down.
func (c *Carriers) Open(name string) (roce.Carrier, error) {
	for _, p := range c.ports {
		if p.name == name {
			return p.carrier()
		}
	}
	return nil, fmt.Errorf("%w %q", verbs.ErrNoDevice, name)
}

// Changed returns a channel that gets a value after a link has come up or gone down.
func (c *Carriers) Changed() <-chan struct{} { return c.changed }

// WaitLinks waits until the links of all ports are up.
func (c *Carriers) WaitLinks(ctx context.Context) error {
	for _, p := range c.ports {
		if err := p.waitUp(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Close closes all ports. Their carriers must have been closed first.
func (c *Carriers) Close() error {
	var errs []error
	for _, p := range c.ports {
		errs = append(errs, p.close())
	}
	return errors.Join(errs...)
}
