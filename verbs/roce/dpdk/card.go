package dpdk

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// sysfs is the directory in which the kernel describes the cards.
type sysfs string

// card returns the sysfs directory of a port's PCI device. For a virtual device that directory does not exist.
func (s sysfs) card(p *Port) string {
	name := strings.ToLower(strings.TrimPrefix(p.Name(), "pci:"))
	if strings.Count(name, ":") == 1 {
		name = "0000:" + name
	}
	return filepath.Join(string(s), "bus/pci/devices", name)
}

// driver returns the name of the kernel's driver of a port, or "" if it has none.
func (s sysfs) driver(p *Port) string {
	link, _ := os.Readlink(s.card(p) + "/driver")
	_, name := filepath.Split(link)
	return name
}

// addressing returns the EAL argument that selects physical addresses, if any card needs them. The EAL would otherwise
// choose at start-up, before the cards are attached, and then refuse such a card. Cards bound to uio need physical
// addresses, and so do those bound to vfio in no-IOMMU mode (pci_device_iova_mode in DPDK's
// drivers/bus/pci/linux/pci.c).
func (s sysfs) addressing(cfg *Config) ([]string, error) {
	// If this file is missing, no-IOMMU mode is off.
	unsafe, _ := os.ReadFile(string(s) + "/module/vfio/parameters/enable_unsafe_noiommu_mode")
	for i := range cfg.Ports {
		p := &cfg.Ports[i]
		driver := s.driver(p)
		if driver != "igb_uio" && driver != "uio_pci_generic" && (driver != "vfio-pci" || !strings.HasPrefix(string(unsafe), "Y")) {
			continue
		}
		if cfg.NoHuge {
			return nil, fmt.Errorf("dpdk: %s is bound to %s without an IOMMU, and so needs huge pages: remove dpdk.no_huge", p.Name(), driver)
		}
		return []string{"--iova-mode=pa"}, nil
	}
	return nil, nil
}

// keepsRoCE returns an error if the card intercepts RoCE packets, as a ConnectX does while it has RoCE GIDs.
func (s sysfs) keepsRoCE(p *Port) error {
	if s.driver(p) != "mlx5_core" {
		return nil
	}
	types, _ := filepath.Glob(s.card(p) + "/infiniband/*/ports/*/gid_attrs/types/*")
	for _, file := range types {
		if b, _ := os.ReadFile(file); strings.Contains(string(b), "RoCE v2") { // reading an unused entry fails
			return fmt.Errorf(`the card keeps UDP port 4791 for its own RoCE: use that (transport.mode = "rdma"), or run `+
				"`devlink dev param set pci/%[1]s name enable_roce value false cmode driverinit` and `devlink dev reload pci/%[1]s`", filepath.Base(s.card(p)))
		}
	}
	return nil
}
