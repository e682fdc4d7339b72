package objects

import (
	"crypto/md5"
	"hash"
	"runtime"
	"sync"

	md5simd "github.com/minio/md5-simd"
)

// md5s provides the MD5 hashes for ETags. MD5 is serial and takes a whole core for 600 MB/s, which is two thirds of a
// gateway's work for a PUT. So only a few long bodies get a core each, and the others share cores by using separate
// SIMD lanes.
type md5s struct {
	mu    sync.Mutex
	alone int              // long bodies that have a core
	free  []md5simd.Hasher // idle lanes; reused because an md5simd server never frees one
}

const (
	// longBody is the size from which a SIMD lane saves more time than handing data to it costs.
	longBody = 1 << 20
	// One body per coresForEach cores may use a core alone. The other cores do the rest of the gateway's work.
	coresForEach = 4
)

// get returns an MD5 hasher for a body of the given size. The caller must call done when it has finished.
func (m *md5s) get(size int64) (h hash.Hash, done func()) {
	if size < longBody {
		return md5.New(), func() {}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.alone < runtime.GOMAXPROCS(0)/coresForEach {
		m.alone++
		return md5.New(), func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.alone--
		}
	}
	if len(m.free) == 0 {
		server := md5simd.NewServer()
		for range 16 { // a server has 16 lanes
			m.free = append(m.free, server.NewHash())
		}
	}
	lane := m.free[len(m.free)-1]
	m.free = m.free[:len(m.free)-1]
	return lane, func() {
		lane.Reset()
		m.mu.Lock()
		defer m.mu.Unlock()
		m.free = append(m.free, lane)
	}
}
