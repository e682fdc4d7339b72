package soft

import (
	"maps"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"rfs/verbs"
)

// Memory holds the regions of a device. The domain argument of its methods can be any comparable value that identifies
// a protection domain.
type Memory struct {
	regions atomic.Pointer[map[uint32]*Region] // by key; replaced as a whole

	mu     sync.Mutex // guards the fields below, and the changes of regions
	key    uint32     // of the region that was registered last
	limit  uint64
	locked uint64
}

// Region is registered memory. It implements verbs.MRProvider.
type Region struct {
	m      *Memory
	domain any
	mem    []byte
	base   uint64
	key    uint32
	access verbs.Access
}

// NewMemory returns a Memory without regions. The keys that it assigns start after key.
func NewMemory(key uint32) *Memory {
	m := &Memory{key: key}
	m.regions.Store(&map[uint32]*Region{})
	return m
}

// SetLimit bounds the bytes that are registered at once, as RLIMIT_MEMLOCK does. 0: no bound.
func (m *Memory) SetLimit(bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.limit = bytes
}

// Registered returns the bytes of all regions.
func (m *Memory) Registered() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.locked
}

// Register adds a region.
func (m *Memory) Register(domain any, mem []byte, access verbs.Access) (*Region, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.limit != 0 && m.locked+uint64(len(mem)) > m.limit {
		return nil, syscall.ENOMEM
	}
	all := maps.Clone(*m.regions.Load())
	for m.key += 0x101; m.key == 0 || all[m.key] != nil; m.key += 0x101 { // keys are reused as late as possible
	}
	r := &Region{m: m, domain: domain, mem: mem, base: addrOf(mem), key: m.key, access: access}
	all[r.key] = r
	m.locked += uint64(len(mem))
	m.regions.Store(&all)
	return r, nil
}

// LKey implements verbs.MRProvider.
func (r *Region) LKey() uint32 { return r.key }

// RKey implements verbs.MRProvider.
func (r *Region) RKey() uint32 { return r.key }

// Dereg implements verbs.MRProvider.
func (r *Region) Dereg() error {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	all := maps.Clone(*r.m.regions.Load())
	delete(all, r.key)
	r.m.locked -= uint64(len(r.mem))
	r.m.regions.Store(&all)
	return nil
}

// Holds reports whether the domain has regions.
func (m *Memory) Holds(domain any) bool {
	for _, r := range *m.regions.Load() {
		if r.domain == domain {
			return true
		}
	}
	return false
}

// Reach returns n bytes at addr through a region of the domain, if key and access allow it.
func (m *Memory) Reach(domain any, key uint32, addr uint64, n int, want verbs.Access) ([]byte, bool) {
	r := (*m.regions.Load())[key]
	if r == nil || r.domain != domain || r.access&want != want || addr < r.base || addr-r.base > uint64(len(r.mem)) || uint64(n) > uint64(len(r.mem))-(addr-r.base) {
		return nil, false
	}
	off := addr - r.base
	return r.mem[off : off+uint64(n)], true
}

// Unregistered returns the memory that s describes, without checking that it is registered. It is used for inline
// data.
func Unregistered(s verbs.SGE) []byte {
	if s.Length == 0 {
		return nil
	}
	return unsafe.Slice(*(**byte)(unsafe.Pointer(&s.Addr)), s.Length)
}

func addrOf(mem []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(mem)))) }
