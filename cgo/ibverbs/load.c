//go:build rdma && cgo && linux

#include "load.h"

#include <dlfcn.h>
#include <stdio.h>

// Each function has the version with which lib.h declares it. A later libibverbs may add others under the same name.
static void *find(void *h, const char *symbol, const char *version)
{
#ifdef __GLIBC__
	return dlvsym(h, symbol, version);
#else
	(void)version;
	return dlsym(h, symbol);
#endif
}

const char *rfs_ibv_load(const char *name, struct rfs_ibv *lib)
{
	static char why[512];
	void *h = dlopen(name, RTLD_NOW | RTLD_GLOBAL); // its providers look for its symbols

	if (!h) {
		snprintf(why, sizeof(why), "%s", dlerror());
		return why;
	}
#define FIND(field, symbol, version)                                                                 \
	do {                                                                                         \
		*(void **)&lib->field = find(h, symbol, version);                                    \
		if (!lib->field) {                                                                   \
			snprintf(why, sizeof(why), "%s has no %s", name, symbol);                    \
			return why;                                                                  \
		}                                                                                    \
	} while (0)
	FIND(get_device_list, "ibv_get_device_list", "IBVERBS_1.1");
	FIND(free_device_list, "ibv_free_device_list", "IBVERBS_1.1");
	FIND(get_device_name, "ibv_get_device_name", "IBVERBS_1.1");
	FIND(open_device, "ibv_open_device", "IBVERBS_1.1");
	FIND(close_device, "ibv_close_device", "IBVERBS_1.1");
	FIND(query_device, "ibv_query_device", "IBVERBS_1.1");
	FIND(query_port, "ibv_query_port", "IBVERBS_1.1");
	*(void **)&lib->query_gid_table = find(h, "_ibv_query_gid_table", "IBVERBS_1.11");
	FIND(query_pkey, "ibv_query_pkey", "IBVERBS_1.1");
	*(void **)&lib->reg_mr_iova2 = find(h, "ibv_reg_mr_iova2", "IBVERBS_1.8");
	*(void **)&lib->query_ece = find(h, "ibv_query_ece", "IBVERBS_1.10");
	*(void **)&lib->set_ece = find(h, "ibv_set_ece", "IBVERBS_1.10");
	FIND(alloc_pd, "ibv_alloc_pd", "IBVERBS_1.1");
	FIND(dealloc_pd, "ibv_dealloc_pd", "IBVERBS_1.1");
	FIND(reg_mr, "ibv_reg_mr", "IBVERBS_1.1");
	FIND(dereg_mr, "ibv_dereg_mr", "IBVERBS_1.1");
	FIND(create_comp_channel, "ibv_create_comp_channel", "IBVERBS_1.0");
	FIND(destroy_comp_channel, "ibv_destroy_comp_channel", "IBVERBS_1.0");
	FIND(create_cq, "ibv_create_cq", "IBVERBS_1.1");
	FIND(destroy_cq, "ibv_destroy_cq", "IBVERBS_1.1");
	FIND(get_cq_event, "ibv_get_cq_event", "IBVERBS_1.1");
	FIND(ack_cq_events, "ibv_ack_cq_events", "IBVERBS_1.1");
	FIND(create_srq, "ibv_create_srq", "IBVERBS_1.1");
	FIND(destroy_srq, "ibv_destroy_srq", "IBVERBS_1.1");
	FIND(create_qp, "ibv_create_qp", "IBVERBS_1.1");
	FIND(modify_qp, "ibv_modify_qp", "IBVERBS_1.1");
	FIND(query_qp, "ibv_query_qp", "IBVERBS_1.1");
	FIND(destroy_qp, "ibv_destroy_qp", "IBVERBS_1.1");
	FIND(get_async_event, "ibv_get_async_event", "IBVERBS_1.1");
	FIND(ack_async_event, "ibv_ack_async_event", "IBVERBS_1.1");
	FIND(wc_status_str, "ibv_wc_status_str", "IBVERBS_1.1");
	FIND(event_type_str, "ibv_event_type_str", "IBVERBS_1.1");
#undef FIND
	return NULL;
}
