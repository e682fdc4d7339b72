// The functions of libdpdk as Go calls them. cgo cannot call the function pointers that dlsym finds, and the inline functions of
// DPDK need symbols that only a linked program has: so each function has a wrapper here.
#ifndef RFS_DPDK_LIB_H
#define RFS_DPDK_LIB_H

#include <stddef.h>
#include <stdint.h>

struct rte_mbuf;
struct rte_mempool;

// The fields of struct rte_eth_dev_info that rfs uses.
struct rfs_dpdk_info {
	const char *driver;
	uint32_t max_rx_pktlen;
	uint16_t max_mtu;
	int socket;
	int multi_segs;
};

const char *rfs_dpdk_load(void);
const char *rfs_dpdk_strerror(int err);
int rfs_dpdk_eal_init(int argc, char **argv);
const char *rfs_dpdk_runtime_dir(void);
int rfs_dpdk_iova_as_va(void);
int rfs_dpdk_thread_register(void);
void rfs_dpdk_thread_unregister(void);

int rfs_dpdk_probe(const char *devargs);
int rfs_dpdk_port_by_name(const char *name, uint16_t *port);
int rfs_dpdk_remove(uint16_t port);
int rfs_dpdk_info_get(uint16_t port, struct rfs_dpdk_info *info);
int rfs_dpdk_macaddr_get(uint16_t port, uint8_t mac[6]);
int rfs_dpdk_configure(uint16_t port, uint16_t mtu, int multi_segs);
int rfs_dpdk_set_mtu(uint16_t port, uint16_t mtu);
int rfs_dpdk_queue_setup(uint16_t port, uint16_t rx, uint16_t tx, struct rte_mempool *pool);
int rfs_dpdk_start(uint16_t port);
int rfs_dpdk_stop(uint16_t port);
int rfs_dpdk_close(uint16_t port);
int64_t rfs_dpdk_link_get(uint16_t port); /* twice the speed, and 1 if it is up; or a negative error */
int rfs_dpdk_is_removed(uint16_t port);
uint64_t rfs_dpdk_missed(uint16_t port);

struct rte_mempool *rfs_dpdk_pool_create(const char *name, unsigned n, unsigned cache, uint16_t room, int socket, int *err);
void rfs_dpdk_pool_free(struct rte_mempool *pool);
int rfs_dpdk_alloc_bulk(struct rte_mempool *pool, struct rte_mbuf **m, unsigned n);
void rfs_dpdk_free_bulk(struct rte_mbuf **m, unsigned n);
uint16_t rfs_dpdk_rx_burst(uint16_t port, struct rte_mbuf **m, uint16_t n, int64_t spin_ns);
uint16_t rfs_dpdk_tx_burst(uint16_t port, struct rte_mbuf **m, uint16_t n, int64_t spin_ns);

int rfs_dpdk_extmem_register(uint16_t port, void *addr, size_t len, size_t page);
int rfs_dpdk_extmem_unregister(uint16_t port, void *addr, size_t len);
void *rfs_dpdk_shinfo(void);

#endif
