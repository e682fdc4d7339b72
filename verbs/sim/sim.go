package sim

import (
	"cmp"
	"fmt"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"rfs/verbs"
	"rfs/verbs/soft"
)

// Config has the settings of a device. Zero fields stand for the values of soft-RoCE.
type Config struct {
	Name string
	// Addrs are the addresses of port 1, each a RoCE v2 GID.
	Addrs []netip.Addr
	// MaxMsg is the port's longest message in bytes, MTU its active MTU, and MaxInline how
	// many bytes a request may carry itself.
	MaxMsg    uint32
	MTU       verbs.MTU
	MaxInline uint32
	MaxSGE    int
	MaxCQE    int
	// Memlock bounds the bytes registered, as RLIMIT_MEMLOCK does. 0: no bound.
	Memlock uint64
	// MaxQP bounds the queue pairs.
	MaxQP int
	// NoSRQ makes a device without shared receive queues.
	NoSRQ bool
}

// Verdict is the fate of one attempt to send a message.
type Verdict struct {
	Drop    bool          // the message never arrives
	DropAck bool          // the message arrives, but its acknowledgement does not
	Repeat  bool          // the message arrives twice
	Delay   time.Duration // the message arrives later; the queue pair waits for it
	// Status, if not 0, is the status of the sender's completion. Its queue pair goes to ERR.
	Status verbs.Status
	// Flip, if not 0, is 1 plus the number of a payload bit that flips on the way. This
	// simulates bad memory: the ICRC would catch an error on the wire.
	Flip int
}

// Attempt is one attempt to send a message.
type Attempt struct {
	Device  string
	QPN     uint32
	PSN     uint32
	Opcode  uint32
	ID      uint64
	Length  int
	Packet  int // payload bytes in the message's longest packet
	Attempt int // 0 for the first attempt
}

// Fabric is a network. It implements verbs.Provider for all its devices.
type Fabric struct {
	mu    sync.Mutex // guards the network and all its devices
	devs  []*device
	fault func(Attempt) Verdict
	work  sync.WaitGroup
}

// New returns a network of the devices.
func New(devices ...Config) *Fabric {
	f := &Fabric{}
	for i, c := range devices {
		c.Name = cmp.Or(c.Name, fmt.Sprintf("sim%d", i))
		c.MaxMsg = cmp.Or(c.MaxMsg, 8<<20)
		c.MTU = cmp.Or(c.MTU, 5)
		c.MaxInline = cmp.Or(c.MaxInline, 512)
		c.MaxSGE = cmp.Or(c.MaxSGE, 32)
		c.MaxCQE = cmp.Or(c.MaxCQE, 32767)
		c.MaxQP = cmp.Or(c.MaxQP, 1<<20)
		d := &device{
			f: f, cfg: c, up: true, mem: soft.NewMemory(uint32(i+1) << 20), qps: map[uint32]*qpair{},
			events: make(chan verbs.EventProvided, 64),
		}
		d.mem.SetLimit(c.Memlock)
		f.devs = append(f.devs, d)
	}
	return f
}

// Pair returns a network of two devices, sim0 at 10.0.0.1 and sim1 at 10.0.0.2.
func Pair() *Fabric {
	return New(Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}, Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}})
}

// Fault sets the function that decides the fate of each attempt. If it is nil, all messages arrive. The network's lock
// is held while the function runs.
func (f *Fabric) Fault(decide func(Attempt) Verdict) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fault = decide
}

// SetMemlock bounds the bytes that the device registers.
func (f *Fabric) SetMemlock(name string, bytes uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.find(name).mem.SetLimit(bytes)
}

// SetPort takes a port down or up, and raises the matching event. Messages to and from the port are lost while it is
// down.
func (f *Fabric) SetPort(name string, up bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := f.find(name)
	if d.up == up {
		return
	}
	d.up = up
	t := verbs.EventPortError
	if up {
		t = verbs.EventPortActive
	}
	d.event(verbs.EventProvided{Type: t, Port: 1})
}

// Kill makes a device fail for good. It raises EventDeviceFatal, and moves the device's queue pairs to ERR.
func (f *Fabric) Kill(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := f.find(name)
	d.up = false
	d.event(verbs.EventProvided{Type: verbs.EventDeviceFatal})
	for _, q := range d.qps {
		q.fail(0)
	}
}

// FailQP takes the queue pair with the number to ERR, with an event, as a device does after an
// internal error.
func (f *Fabric) FailQP(name string, qpn uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if q := f.find(name).qps[qpn]; q != nil {
		q.fail(verbs.EventQPFatal)
	}
}

// Usage counts what a device holds.
type Usage struct {
	QPs, CQs int
	// SendWRs and CQEs are the entries of all send queues and completion queues. A real driver pins memory for them.
	SendWRs, CQEs int
	Registered    uint64 // bytes
}

// Usage returns what a device holds now.
func (f *Fabric) Usage(name string) Usage {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := f.find(name)
	u := Usage{QPs: len(d.qps), Registered: d.mem.Registered()}
	cqs := map[*soft.CQ]bool{}
	for _, q := range d.qps {
		u.SendWRs += int(q.cap.MaxSendWR)
		cqs[q.send], cqs[q.recv] = true, true
	}
	for cq := range cqs {
		u.CQs++
		u.CQEs += cq.Depth()
	}
	return u
}

// Wait returns when nothing is being sent and no timer runs.
func (f *Fabric) Wait() { f.work.Wait() }

func (f *Fabric) find(name string) *device {
	d, err := f.Open(name)
	if err != nil {
		panic("sim: no device " + name)
	}
	return d.(*device)
}

// Devices implements verbs.Provider.
func (f *Fabric) Devices() ([]string, error) {
	var names []string
	for _, d := range f.devs {
		names = append(names, d.cfg.Name)
	}
	return names, nil
}

// Open implements verbs.Provider. A device may be open several times.
func (f *Fabric) Open(name string) (verbs.DeviceProvider, error) {
	for _, d := range f.devs {
		if d.cfg.Name == name {
			return d, nil
		}
	}
	return nil, syscall.ENODEV
}

// Inject adds a completion to a queue of the network, as a device would.
func Inject(q verbs.CQProvider, wc verbs.WC) {
	q.(*soft.CQ).Add(wc)
}
