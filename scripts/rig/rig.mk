# Targets for RDMA. RIG=host|uml|qemu|auto chooses the device; see scripts/rig/rig.

# RDMA is compiled in if the headers of libibverbs and a C compiler are installed. The
# library itself is opened at run time, so the binaries also run on nodes without it.
RDMA := $(shell gcc -E -include infiniband/verbs.h -x c /dev/null >/dev/null 2>&1 && echo rdma)

# The same goes for DPDK, in a build with RDMA.
DPDK := $(if $(RDMA),$(shell pkg-config --exists libdpdk 2>/dev/null && echo dpdk))
# On arm64, pkg-config names a flag for DPDK that cgo would refuse.
export CGO_CFLAGS_ALLOW ?= -moutline-atomics

.PHONY: rig test-rdma test-dpdk test-kernels rig-shell

rig: ## download the RDMA rig's kernel with soft-RoCE, outside the tree
	scripts/rig/rig prepare

test-dpdk: ## test RoCE over DPDK, on ports of shared memory: it needs no device and no huge pages
	@scripts/rig/deps.sh
	go test -tags dpdk ./cgo/dpdk ./verbs/roce/dpdk && go test -tags dpdk -run TestPort ./bench ./bench/command
	@[ "$$(id -u)" = 0 ] || { echo "test-dpdk: the cluster takes root, and is left out"; exit 0; }; \
	dir=$$(mktemp -d); trap 'rm -rf "$$dir"' EXIT; \
	go build -tags dpdk -o "$$dir/" ./cmd/rfs ./cmd/rfsd && unshare --net scripts/rig/dpdk.sh "$$dir"

test-rdma: ## test RDMA on this machine's device, or else on soft-RoCE in a guest, with a whole cluster
	@scripts/rig/deps.sh
	scripts/rig/test.sh $(RDMA_PKG)

test-kernels: ## the mount's tests and the twin in guests with other kernels: GUESTS='6.1 6.12 arm64 64k'; ONLY=mount or twin; RIG_RUN=. for all tests, not only those of pages; TWIN='-seed 4' for other scripts
	status=0; for g in $(or $(GUESTS),6.1 6.12 arm64 64k); do for tests in $(or $(ONLY),mount twin); do \
		RIG_GUEST=$$g TWIN='$(TWIN)' scripts/rig/kernel.sh $$tests || status=1; done; done; exit $$status

rig-shell: ## open a shell on a machine with a soft-RoCE device
	scripts/rig/rig shell
