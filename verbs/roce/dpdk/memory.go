package dpdk

import (
	"os"
	"unsafe"
)

// leastLent is the shortest payload that is sent without a copy. For less, the two extra mbufs do not pay off.
const leastLent = 1024

// memory lists the regions outside DPDK's own memory that the device can read.
type memory struct {
	all     [][]byte
	last    []byte // the region that contained the previous payload
	refused bool   // a registration has failed, so no more are attempted
}

func (m *memory) has(b []byte) bool {
	if within(m.last, b) {
		return true
	}
	for _, x := range m.all {
		if within(x, b) {
			m.last = x
			return true
		}
	}
	return false
}

func within(all, b []byte) bool {
	at, from := uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(unsafe.Pointer(unsafe.SliceData(all)))
	return at >= from && at+uintptr(len(b)) <= from+uintptr(len(all))
}

// Lend implements roce.Lender. The memory stays registered until the port is closed, because packets can remain in the
// device's queue after their queue pair and region are gone. If their payload changes meanwhile, no harm is done: they
// are duplicates or no longer wanted, and their ICRC is then wrong.
func (p *port) Lend(mem []byte) {
	p.sending.Lock()
	defer p.sending.Unlock()
	if !p.pieces || p.lent.refused || p.lent.has(mem) {
		return
	}
	if err := p.dev.Register(mem, os.Getpagesize()); err != nil {
		p.lent.refused = true
		p.log.Warn("dpdk: the device cannot read more memory, so further payload is copied", "device", p.name, "regions", len(p.lent.all), "err", err)
		return
	}
	p.lent.all = append(p.lent.all, mem)
}

// lends reports whether this payload is sent without a copy. p.sending is held.
func (p *port) lends(payload []byte) bool { return len(payload) >= leastLent && p.lent.has(payload) }
