package dpdk

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const cardDir = "bus/pci/devices/0000:3b:00.0/"

// machine returns a sysfs with one card, and with files.
func machine(t *testing.T, driver string, files map[string]string) sysfs {
	root := t.TempDir() + "/"
	err := errors.Join(os.MkdirAll(root+cardDir, 0o700), os.Symlink("../../../bus/pci/drivers/"+driver, root+cardDir+"driver"))
	for name, text := range files {
		err = errors.Join(err, os.MkdirAll(filepath.Dir(root+name), 0o700), os.WriteFile(root+name, []byte(text), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	return sysfs(root)
}

func TestCardsWithoutAnIOMMUGetPhysicalAddresses(t *testing.T) {
	for _, x := range []struct{ device, driver, unsafe, want string }{
		{"0000:3b:00.0", "vfio-pci", "N\n", ""},
		{"0000:3b:00.0", "vfio-pci", "Y\n", "--iova-mode=pa"},
		{"3B:00.0,llq_policy=1", "igb_uio", "N\n", "--iova-mode=pa"},
		{"0000:3b:00.0", "mlx5_core", "Y\n", ""},
		{"net_memif0", "vfio-pci", "Y\n", ""},
	} {
		s := machine(t, x.driver, map[string]string{"module/vfio/parameters/enable_unsafe_noiommu_mode": x.unsafe})
		cfg := &Config{Ports: []Port{{Device: "net_tap0"}, {Device: x.device}}}
		if args, err := s.addressing(cfg); err != nil || strings.Join(args, " ") != x.want {
			t.Errorf("%+v: %q, %v", x, args, err)
		}
		cfg.NoHuge = true
		if _, err := s.addressing(cfg); (err != nil) != (x.want != "") {
			t.Errorf("%+v without huge pages: %v", x, err)
		}
	}
}

func TestAConnectXWithRoCEIsNamed(t *testing.T) {
	p := &Port{Device: "3b:00.0"}
	const gids = cardDir + "infiniband/mlx5_0/ports/1/gid_attrs/types/"
	on := machine(t, "mlx5_core", map[string]string{gids + "0": "IB/RoCE v1\n", gids + "1": "RoCE v2\n"})
	if err := on.keepsRoCE(p); err == nil || !strings.Contains(err.Error(), "pci/0000:3b:00.0 name enable_roce value false") {
		t.Errorf("with RoCE: %v", err)
	}
	if err := machine(t, "mlx5_core", nil).keepsRoCE(p); err != nil {
		t.Errorf("without: %v", err)
	}
}
