//go:build dpdk && cgo && linux

package dpdk

/*
#cgo pkg-config: libdpdk
#cgo CFLAGS: -O2 -Wall -D_GNU_SOURCE -DALLOW_EXPERIMENTAL_API
#cgo LDFLAGS: -ldl

#cgo noescape rfs_dpdk_rx_burst
#cgo nocallback rfs_dpdk_rx_burst
#cgo noescape rfs_dpdk_tx_burst
#cgo nocallback rfs_dpdk_tx_burst
#cgo noescape rfs_dpdk_alloc_bulk
#cgo nocallback rfs_dpdk_alloc_bulk
#cgo noescape rfs_dpdk_free_bulk
#cgo nocallback rfs_dpdk_free_bulk

#include <stdlib.h>
#include "lib.h"
*/
import "C"

import (
	"fmt"
	"syscall"
	"time"
	"unsafe"
)

// Built is true when DPDK is compiled in.
const Built = true

var shinfo unsafe.Pointer

func errnoOf(rc C.int) error {
	if rc == 0 {
		return nil
	}
	return syscall.Errno(rc)
}

// Load opens the libraries of DPDK.
func Load() error {
	if why := C.rfs_dpdk_load(); why != nil {
		return fmt.Errorf("dpdk: %s: install the DPDK libraries of the release that rfs was built with (Debian: librte-ethdev23 and librte-net-*)", C.GoString(why))
	}
	shinfo = C.rfs_dpdk_shinfo()
	return nil
}

// Init sets up the environment (EAL). It takes the same EAL arguments as dpdk-testpmd, and can be called only once in
// a process. It pins the calling thread to the main core.
//
// Implements:
//
//	int rte_eal_init(int argc, char **argv);
func Init(args []string) error {
	argv := make([]*C.char, len(args)+1) // DPDK keeps some of the strings, so they are never freed
	for i, a := range args {
		argv[i] = C.CString(a)
	}
	list := (**C.char)(C.calloc(C.size_t(len(argv)), C.size_t(unsafe.Sizeof(argv[0]))))
	copy(unsafe.Slice(list, len(argv)), argv)
	return errnoOf(C.rfs_dpdk_eal_init(C.int(len(args)), list))
}

// RuntimeDir returns the directory that Init creates for files shared between processes.
//
// Implements:
//
//	const char *rte_eal_get_runtime_dir(void);
func RuntimeDir() string { return C.GoString(C.rfs_dpdk_runtime_dir()) }

// VirtualAddresses reports whether devices use the addresses of the process (RTE_IOVA_VA).
//
// Implements:
//
//	enum rte_iova_mode rte_eal_iova_mode(void);
func VirtualAddresses() bool { return C.rfs_dpdk_iova_as_va() != 0 }

// RegisterThread gives the calling thread caches of its own for mbufs.
//
// Implements:
//
//	int rte_thread_register(void);
func RegisterThread() error { return errnoOf(C.rfs_dpdk_thread_register()) }

// UnregisterThread undoes RegisterThread.
//
// Implements:
//
//	void rte_thread_unregister(void);
func UnregisterThread() { C.rfs_dpdk_thread_unregister() }

// Port is an Ethernet device.
type Port uint16

// Probe attaches a device, as "0000:3b:00.0" or "net_memif0,role=client".
//
// Implements:
//
//	int rte_dev_probe(const char *devargs);
func Probe(devargs string) error {
	s := C.CString(devargs)
	defer C.free(unsafe.Pointer(s))
	return errnoOf(C.rfs_dpdk_probe(s))
}

// PortByName returns the port of a device.
//
// Implements:
//
//	int rte_eth_dev_get_port_by_name(const char *name, uint16_t *port_id);
func PortByName(name string) (Port, error) {
	s := C.CString(name)
	defer C.free(unsafe.Pointer(s))
	var p C.uint16_t
	err := errnoOf(C.rfs_dpdk_port_by_name(s, &p))
	return Port(p), err
}

// Remove detaches the device of a port.
//
// Implements:
//
//	int rte_dev_remove(struct rte_device *dev);
func (p Port) Remove() error { return errnoOf(C.rfs_dpdk_remove(C.uint16_t(p))) }

// Info returns what a port can do.
//
// Implements:
//
//	int rte_eth_dev_info_get(uint16_t port_id, struct rte_eth_dev_info *dev_info);
func (p Port) Info() (Info, error) {
	var i C.struct_rfs_dpdk_info
	if rc := C.rfs_dpdk_info_get(C.uint16_t(p), &i); rc != 0 {
		return Info{}, errnoOf(rc)
	}
	return Info{Driver: C.GoString(i.driver), MaxPacket: int(i.max_rx_pktlen), MaxMTU: int(i.max_mtu), Socket: int(i.socket), Pieces: i.multi_segs != 0}, nil
}

// MAC returns the hardware address.
//
// Implements:
//
//	int rte_eth_macaddr_get(uint16_t port_id, struct rte_ether_addr *mac_addr);
func (p Port) MAC() (mac [6]byte, err error) {
	err = errnoOf(C.rfs_dpdk_macaddr_get(C.uint16_t(p), (*C.uint8_t)(&mac[0])))
	return mac, err
}

// Configure gives a port one receive queue and one transmit queue. pieces enables sending multi-segment packets.
//
// Implements:
//
//	int rte_eth_dev_configure(uint16_t port_id, uint16_t nb_rx_queue, uint16_t nb_tx_queue, const struct rte_eth_conf *eth_conf);
func (p Port) Configure(mtu int, pieces bool) error {
	m := C.int(0)
	if pieces {
		m = 1
	}
	return errnoOf(C.rfs_dpdk_configure(C.uint16_t(p), C.uint16_t(mtu), m))
}

// SetMTU sets the MTU of a port that is configured but not started. Some drivers return ENOTSUP.
//
// Implements:
//
//	int rte_eth_dev_set_mtu(uint16_t port_id, uint16_t mtu);
func (p Port) SetMTU(mtu int) error {
	return errnoOf(C.rfs_dpdk_set_mtu(C.uint16_t(p), C.uint16_t(mtu)))
}

// SetupQueues makes the queues, with about as many descriptors as asked for. Packets arrive in mbufs of the pool.
//
// Implements:
//
//	int rte_eth_rx_queue_setup(uint16_t port_id, uint16_t rx_queue_id, uint16_t nb_rx_desc, unsigned int socket_id,
//		const struct rte_eth_rxconf *rx_conf, struct rte_mempool *mb_pool);
//	int rte_eth_tx_queue_setup(uint16_t port_id, uint16_t tx_queue_id, uint16_t nb_tx_desc, unsigned int socket_id,
//		const struct rte_eth_txconf *tx_conf);
func (p Port) SetupQueues(rx, tx int, pool *Pool) error {
	return errnoOf(C.rfs_dpdk_queue_setup(C.uint16_t(p), C.uint16_t(rx), C.uint16_t(tx), pool.c))
}

// Start starts the port, and enables the reception of all multicast packets.
//
// Implements:
//
//	int rte_eth_dev_start(uint16_t port_id);
//	int rte_eth_allmulticast_enable(uint16_t port_id);
func (p Port) Start() error { return errnoOf(C.rfs_dpdk_start(C.uint16_t(p))) }

// Stop stops the port.
//
// Implements:
//
//	int rte_eth_dev_stop(uint16_t port_id);
func (p Port) Stop() error { return errnoOf(C.rfs_dpdk_stop(C.uint16_t(p))) }

// Link reports whether the link is up, and its speed in Mbit/s.
//
// Implements:
//
//	int rte_eth_link_get_nowait(uint16_t port_id, struct rte_eth_link *link);
func (p Port) Link() (up bool, speed int, err error) {
	x := C.rfs_dpdk_link_get(C.uint16_t(p))
	if x < 0 {
		return false, 0, syscall.Errno(-x)
	}
	return x&1 != 0, int(x >> 1), nil
}

// Removed reports whether the device is gone.
//
// Implements:
//
//	int rte_eth_dev_is_removed(uint16_t port_id);
func (p Port) Removed() bool { return C.rfs_dpdk_is_removed(C.uint16_t(p)) != 0 }

// Missed returns how many packets arrived and found no buffer, or were damaged.
//
// Implements:
//
//	int rte_eth_stats_get(uint16_t port_id, struct rte_eth_stats *stats);
func (p Port) Missed() int64 { return int64(C.rfs_dpdk_missed(C.uint16_t(p))) }

// NewBurst returns a slice of n mbuf pointers in C memory, which can be passed to C without cgo's pointer checks. It
// is never freed.
func NewBurst(n int) []*Mbuf {
	return unsafe.Slice((**Mbuf)(C.calloc(C.size_t(n), C.size_t(unsafe.Sizeof((*Mbuf)(nil))))), n)
}

// Receive fills m with incoming packets, and returns their number. It polls until a packet arrives or spin has
// elapsed.
//
// Implements:
//
//	uint16_t rte_eth_rx_burst(uint16_t port_id, uint16_t queue_id, struct rte_mbuf **rx_pkts, const uint16_t nb_pkts);
func (p Port) Receive(m []*Mbuf, spin time.Duration) int {
	return int(C.rfs_dpdk_rx_burst(C.uint16_t(p), (**C.struct_rte_mbuf)(unsafe.Pointer(unsafe.SliceData(m))), C.uint16_t(len(m)), C.int64_t(spin)))
}

// Send sends packets, and returns how many the device accepted. If the queue is full, it retries until spin has
// elapsed.
//
// Implements:
//
//	uint16_t rte_eth_tx_burst(uint16_t port_id, uint16_t queue_id, struct rte_mbuf **tx_pkts, uint16_t nb_pkts);
func (p Port) Send(m []*Mbuf, spin time.Duration) int {
	return int(C.rfs_dpdk_tx_burst(C.uint16_t(p), (**C.struct_rte_mbuf)(unsafe.Pointer(unsafe.SliceData(m))), C.uint16_t(len(m)), C.int64_t(spin)))
}

// Register lets the device read memory that is not DPDK's own.
//
// Implements:
//
//	int rte_extmem_register(void *va_addr, size_t len, rte_iova_t iova_addrs[], unsigned int n_pages, size_t page_sz);
//	int rte_dev_dma_map(struct rte_device *dev, void *addr, uint64_t iova, size_t len);
func (p Port) Register(mem []byte, page int) error {
	return errnoOf(C.rfs_dpdk_extmem_register(C.uint16_t(p), unsafe.Pointer(unsafe.SliceData(mem)), C.size_t(len(mem)), C.size_t(page)))
}

// Unregister undoes Register.
//
// Implements:
//
//	int rte_dev_dma_unmap(struct rte_device *dev, void *addr, uint64_t iova, size_t len);
//	int rte_extmem_unregister(void *va_addr, size_t len);
func (p Port) Unregister(mem []byte) error {
	return errnoOf(C.rfs_dpdk_extmem_unregister(C.uint16_t(p), unsafe.Pointer(unsafe.SliceData(mem)), C.size_t(len(mem))))
}

// Pool is a pool of mbufs.
type Pool struct{ c *C.struct_rte_mempool }

// NewPool creates a pool of n mbufs of room bytes each, on the NUMA node socket (-1 for any). Each registered thread
// keeps up to cache free mbufs for itself.
//
// Implements:
//
//	struct rte_mempool *rte_pktmbuf_pool_create(const char *name, unsigned n, unsigned cache_size, uint16_t priv_size,
//		uint16_t data_room_size, int socket_id);
func NewPool(name string, n, cache, room, socket int) (*Pool, error) {
	s := C.CString(name)
	defer C.free(unsafe.Pointer(s))
	var rc C.int
	c := C.rfs_dpdk_pool_create(s, C.uint(n), C.uint(cache), C.uint16_t(room+headroom), C.int(socket), &rc)
	if c == nil {
		return nil, errnoOf(rc)
	}
	return &Pool{c}, nil
}

// Close frees a pool whose mbufs are all free.
//
// Implements:
//
//	void rte_mempool_free(struct rte_mempool *mp);
func (p *Pool) Close() { C.rfs_dpdk_pool_free(p.c) }

// Get fills m with free mbufs. If the pool has too few, it allocates none and reports false.
//
// Implements:
//
//	int rte_pktmbuf_alloc_bulk(struct rte_mempool *pool, struct rte_mbuf **mbufs, unsigned count);
func (p *Pool) Get(m []*Mbuf) bool {
	return C.rfs_dpdk_alloc_bulk(p.c, (**C.struct_rte_mbuf)(unsafe.Pointer(unsafe.SliceData(m))), C.uint(len(m))) == 0
}

// Free frees packets with all their pieces.
//
// Implements:
//
//	void rte_pktmbuf_free_bulk(struct rte_mbuf **mbufs, unsigned int count);
func Free(m []*Mbuf) {
	C.rfs_dpdk_free_bulk((**C.struct_rte_mbuf)(unsafe.Pointer(unsafe.SliceData(m))), C.uint(len(m)))
}
