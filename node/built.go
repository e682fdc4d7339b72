package node

import (
	"errors"

	"rfs/cgo/dpdk"
	"rfs/cgo/ibverbs"
	"rfs/internal/config"
)

// CheckBuild returns an error if the configuration asks for a carrier that this program was built without.
func CheckBuild(t config.Transport) error {
	switch {
	case t.Mode == config.ModeRDMA && !ibverbs.Built:
		return errors.New(`transport.mode is "rdma", and this program was built without RDMA: install libibverbs-dev (RHEL: rdma-core-devel) and run make again, or use the packages`)
	case t.Mode == config.ModeDPDK && !dpdk.Built:
		return errors.New(`transport.mode is "dpdk", and this program was built without DPDK: install libdpdk-dev (RHEL: dpdk-devel) and run make again, or use the packages`)
	}
	return nil
}
