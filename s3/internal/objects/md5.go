package objects

import (
	"crypto/md5"
	"hash"
	"runtime"
	"sync"

	md5simd "github.com/minio/md5-simd"
)

// md5s hands out the hashes for ETags. An MD5 is serial: it takes a core for 600 MB/s, which is two thirds of a gateway's work for a PUT. So the long
// bodies that find no core of their own share one, in the lanes of its SIMD registers.
type md5s struct {
	mu    sync.Mutex
	alone int              // long bodies that have a core
	free  []md5simd.Hasher // are used again, since a server never forgets one; the last is the next
}

const (
	// longBody is the size from which a lane saves more than its messages cost.
	longBody = 1 << 20
	// coresForEach says for how many cores one body may hash alone. The others have the rest of the work.
	coresForEach = 4
)

// get returns a hash for a body of some size. The caller calls done after its last use.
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
		for range 16 { // its lanes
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
