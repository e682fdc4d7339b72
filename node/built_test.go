package node

import (
	"testing"

	"rfs/cgo/dpdk"
	"rfs/cgo/ibverbs"
	"rfs/internal/config"
)

func TestModesThatTheBuildLacks(t *testing.T) {
	for mode, works := range map[string]bool{config.ModeRDMA: ibverbs.Built, config.ModeDPDK: dpdk.Built, config.ModeAuto: true, config.ModeRoCE: true, config.ModeTCP: true} {
		if err := CheckBuild(config.Transport{Mode: mode, DPDK: new(config.DPDK)}); (err == nil) != works {
			t.Errorf("%s: %v", mode, err)
		}
	}
}
