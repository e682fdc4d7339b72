//go:build dpdk && cgo && linux

#include "lib.h"

#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include <rte_dev.h>
#include <rte_eal.h>
#include <rte_errno.h>
#include <rte_ethdev.h>
#include <rte_lcore.h>
#include <rte_mbuf.h>
#include <rte_mempool.h>
#include <rte_version.h>

#define FUNCTIONS(F)                                                                                                           \
	F(rte_strerror)                                                                                                        \
	F(rte_eal_init)                                                                                                        \
	F(rte_eal_iova_mode)                                                                                                   \
	F(rte_eal_get_runtime_dir)                                                                                             \
	F(rte_thread_register)                                                                                                 \
	F(rte_thread_unregister)                                                                                               \
	F(rte_dev_probe)                                                                                                       \
	F(rte_dev_remove)                                                                                                      \
	F(rte_dev_dma_map)                                                                                                     \
	F(rte_dev_dma_unmap)                                                                                                   \
	F(rte_extmem_register)                                                                                                 \
	F(rte_extmem_unregister)                                                                                               \
	F(rte_eth_dev_get_port_by_name)                                                                                        \
	F(rte_eth_dev_socket_id)                                                                                               \
	F(rte_eth_dev_info_get)                                                                                                \
	F(rte_eth_macaddr_get)                                                                                                 \
	F(rte_eth_dev_configure)                                                                                               \
	F(rte_eth_dev_set_mtu)                                                                                                 \
	F(rte_eth_dev_adjust_nb_rx_tx_desc)                                                                                    \
	F(rte_eth_rx_queue_setup)                                                                                              \
	F(rte_eth_tx_queue_setup)                                                                                              \
	F(rte_eth_dev_start)                                                                                                   \
	F(rte_eth_dev_stop)                                                                                                    \
	F(rte_eth_dev_close)                                                                                                   \
	F(rte_eth_dev_is_removed)                                                                                              \
	F(rte_eth_allmulticast_enable)                                                                                         \
	F(rte_eth_link_get_nowait)                                                                                             \
	F(rte_eth_stats_get)                                                                                                   \
	F(rte_pktmbuf_pool_create)                                                                                             \
	F(rte_mempool_free)                                                                                                    \
	F(rte_pktmbuf_free_bulk)

static struct {
#define F(f) __typeof__(&f) f;
	FUNCTIONS(F)
#undef F
	struct rte_eth_fp_ops *fp_ops;
	struct rte_mempool_ops_table *mempool_ops;
} lib;

// The number in the libraries' names changes once a year, with the release of November.
#define ABI (RTE_VER_YEAR + (RTE_VER_MONTH == 11))

// rfs_dpdk_load opens the libraries. It returns NULL, or what is missing. Their drivers look for the symbols, and the EAL opens the
// drivers. The libraries are never closed again.
const char *rfs_dpdk_load(void)
{
	static const char *const names[] = {"eal", "mempool", "mbuf", "ethdev"};
	static char why[512], name[64];

	for (unsigned i = 0; i < sizeof(names) / sizeof(names[0]); i++) {
		snprintf(name, sizeof(name), "librte_%s.so.%d", names[i], ABI);
		if (!dlopen(name, RTLD_NOW | RTLD_GLOBAL)) {
			snprintf(why, sizeof(why), "%s", dlerror());
			return why;
		}
	}
#define FIND(field, symbol)                                                                                                    \
	do {                                                                                                                   \
		*(void **)&lib.field = dlsym(RTLD_DEFAULT, symbol);                                                            \
		if (!lib.field) {                                                                                              \
			snprintf(why, sizeof(why), "libdpdk has no %s", symbol);                                               \
			return why;                                                                                            \
		}                                                                                                              \
	} while (0);
#define F(f) FIND(f, #f)
	FUNCTIONS(F)
#undef F
	FIND(fp_ops, "rte_eth_fp_ops")
	FIND(mempool_ops, "rte_mempool_ops_table")
	return NULL;
}

// last_errno returns rte_errno of this thread.
static int last_errno(void)
{
	int *e = dlsym(RTLD_DEFAULT, "per_lcore__rte_errno");
	return e && *e ? *e : EIO;
}

const char *rfs_dpdk_strerror(int err) { return lib.rte_strerror(err); }
int rfs_dpdk_eal_init(int argc, char **argv) { return lib.rte_eal_init(argc, argv) < 0 ? last_errno() : 0; }
const char *rfs_dpdk_runtime_dir(void) { return lib.rte_eal_get_runtime_dir(); }
int rfs_dpdk_iova_as_va(void) { return lib.rte_eal_iova_mode() == RTE_IOVA_VA; }
int rfs_dpdk_thread_register(void) { return lib.rte_thread_register() < 0 ? last_errno() : 0; }
void rfs_dpdk_thread_unregister(void) { lib.rte_thread_unregister(); }

int rfs_dpdk_probe(const char *devargs) { return -lib.rte_dev_probe(devargs); }
int rfs_dpdk_port_by_name(const char *name, uint16_t *port) { return -lib.rte_eth_dev_get_port_by_name(name, port); }

int rfs_dpdk_remove(uint16_t port)
{
	struct rte_eth_dev_info i;
	int rc = lib.rte_eth_dev_info_get(port, &i);

	return -(rc ? rc : lib.rte_dev_remove(i.device));
}

int rfs_dpdk_info_get(uint16_t port, struct rfs_dpdk_info *info)
{
	struct rte_eth_dev_info i;
	int rc = lib.rte_eth_dev_info_get(port, &i);

	if (rc)
		return -rc;
	*info = (struct rfs_dpdk_info){
		.driver = i.driver_name,
		.max_rx_pktlen = i.max_rx_pktlen,
		.max_mtu = i.max_mtu,
		.socket = lib.rte_eth_dev_socket_id(port),
		.multi_segs = !!(i.tx_offload_capa & RTE_ETH_TX_OFFLOAD_MULTI_SEGS),
	};
	return 0;
}

int rfs_dpdk_macaddr_get(uint16_t port, uint8_t mac[6])
{
	return -lib.rte_eth_macaddr_get(port, (struct rte_ether_addr *)mac);
}

int rfs_dpdk_configure(uint16_t port, uint16_t mtu, int multi_segs)
{
	struct rte_eth_conf c = {0};

	c.rxmode.mtu = mtu;
	if (multi_segs)
		c.txmode.offloads = RTE_ETH_TX_OFFLOAD_MULTI_SEGS;
	return -lib.rte_eth_dev_configure(port, 1, 1, &c);
}

int rfs_dpdk_set_mtu(uint16_t port, uint16_t mtu) { return -lib.rte_eth_dev_set_mtu(port, mtu); }

int rfs_dpdk_queue_setup(uint16_t port, uint16_t rx, uint16_t tx, struct rte_mempool *pool)
{
	int rc = lib.rte_eth_dev_adjust_nb_rx_tx_desc(port, &rx, &tx);

	if (!rc)
		rc = lib.rte_eth_rx_queue_setup(port, 0, rx, SOCKET_ID_ANY, NULL, pool);
	if (!rc)
		rc = lib.rte_eth_tx_queue_setup(port, 0, tx, SOCKET_ID_ANY, NULL);
	return -rc;
}

int rfs_dpdk_start(uint16_t port)
{
	int rc = lib.rte_eth_dev_start(port);

	if (!rc)
		lib.rte_eth_allmulticast_enable(port); // for neighbour discovery; drivers without filters fail, and receive all
	return -rc;
}

int rfs_dpdk_stop(uint16_t port) { return -lib.rte_eth_dev_stop(port); }
int rfs_dpdk_close(uint16_t port) { return -lib.rte_eth_dev_close(port); }
int rfs_dpdk_is_removed(uint16_t port) { return lib.rte_eth_dev_is_removed(port); }

int64_t rfs_dpdk_link_get(uint16_t port)
{
	struct rte_eth_link l;
	int rc = lib.rte_eth_link_get_nowait(port, &l);

	return rc ? rc : (int64_t)l.link_speed * 2 + (l.link_status == RTE_ETH_LINK_UP);
}

uint64_t rfs_dpdk_missed(uint16_t port)
{
	struct rte_eth_stats s;

	return lib.rte_eth_stats_get(port, &s) ? 0 : s.imissed + s.ierrors + s.rx_nombuf;
}

struct rte_mempool *rfs_dpdk_pool_create(const char *name, unsigned n, unsigned cache, uint16_t room, int socket, int *err)
{
	struct rte_mempool *p = lib.rte_pktmbuf_pool_create(name, n, cache, 0, room, socket);

	*err = p ? 0 : last_errno();
	return p;
}

void rfs_dpdk_pool_free(struct rte_mempool *pool) { lib.rte_mempool_free(pool); }

// cache_of returns the mbufs that this thread keeps, or NULL if it is not registered.
static struct rte_mempool_cache *cache_of(struct rte_mempool *pool)
{
	static __thread unsigned *lcore;

	if (!lcore)
		lcore = dlsym(RTLD_DEFAULT, "per_lcore__lcore_id");
	return pool->cache_size && *lcore < RTE_MAX_LCORE ? &pool->local_cache[*lcore] : NULL;
}

int rfs_dpdk_alloc_bulk(struct rte_mempool *pool, struct rte_mbuf **m, unsigned n)
{
	struct rte_mempool_cache *c = cache_of(pool);
	int rc = 0;

	if (c && c->len >= n)
		memcpy(m, &c->objs[c->len -= n], n * sizeof(*m));
	else
		rc = lib.mempool_ops->ops[pool->ops_index].dequeue(pool, (void **)m, n);
	for (unsigned i = 0; !rc && i < n; i++)
		rte_pktmbuf_reset(m[i]);
	return -rc;
}

void rfs_dpdk_free_bulk(struct rte_mbuf **m, unsigned n) { lib.rte_pktmbuf_free_bulk(m, n); }

static int64_t nanoseconds(void)
{
	struct timespec t;

	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

uint16_t rfs_dpdk_rx_burst(uint16_t port, struct rte_mbuf **m, uint16_t n, int64_t spin_ns)
{
	struct rte_eth_fp_ops *p = &lib.fp_ops[port];
	uint16_t got = p->rx_pkt_burst(p->rxq.data[0], m, n);

	if (got || spin_ns <= 0)
		return got;
	for (int64_t end = nanoseconds() + spin_ns; !got && nanoseconds() < end;) {
		for (int i = 0; !got && i < 16; i++) {
			rte_pause();
			got = p->rx_pkt_burst(p->rxq.data[0], m, n);
		}
	}
	return got;
}

uint16_t rfs_dpdk_tx_burst(uint16_t port, struct rte_mbuf **m, uint16_t n, int64_t spin_ns)
{
	struct rte_eth_fp_ops *p = &lib.fp_ops[port];
	uint16_t sent = p->tx_pkt_burst(p->txq.data[0], m, n);

	if (sent == n || spin_ns <= 0)
		return sent;
	for (int64_t end = nanoseconds() + spin_ns; sent < n && nanoseconds() < end;) {
		rte_pause();
		sent += p->tx_pkt_burst(p->txq.data[0], m + sent, n - sent);
	}
	return sent;
}

int rfs_dpdk_extmem_register(uint16_t port, void *addr, size_t len, size_t page)
{
	struct rte_eth_dev_info i;
	int rc = lib.rte_eth_dev_info_get(port, &i);

	if (rc)
		return -rc;
	if (lib.rte_extmem_register(addr, len, NULL, len / page, page) && last_errno() != EEXIST)
		return last_errno();
	// A device without a bus that maps memory reads it as the processor does.
	if (lib.rte_dev_dma_map(i.device, addr, (uintptr_t)addr, len) && last_errno() != ENOTSUP)
		return last_errno();
	return 0;
}

int rfs_dpdk_extmem_unregister(uint16_t port, void *addr, size_t len)
{
	struct rte_eth_dev_info i;

	if (!lib.rte_eth_dev_info_get(port, &i))
		lib.rte_dev_dma_unmap(i.device, addr, (uintptr_t)addr, len);
	return lib.rte_extmem_unregister(addr, len) ? last_errno() : 0;
}

// lent is the shared info of external buffers that nobody frees. DPDK counts it down for each packet, and needs no atomic instruction, which would
// wait for all writes before it, while the count is 1.
static struct rte_mbuf_ext_shared_info lent;

static void keep(void *addr, void *opaque)
{
	(void)addr, (void)opaque;
	rte_mbuf_ext_refcnt_set(&lent, 1);
}

void *rfs_dpdk_shinfo(void)
{
	lent = (struct rte_mbuf_ext_shared_info){.free_cb = keep, .refcnt = 1};
	return &lent;
}

// Go reads and writes these fields: mbuf.go.
#define AT(f, at) _Static_assert(offsetof(struct rte_mbuf, f) == at, #f)
AT(buf_addr, 0);
AT(buf_iova, 8);
AT(data_off, 16);
AT(refcnt, 18);
AT(nb_segs, 20);
AT(ol_flags, 24);
AT(pkt_len, 36);
AT(data_len, 40);
AT(buf_len, 54);
AT(next, 64);
AT(shinfo, 80);
