package connect

import (
	"log/slog"
	"strings"
	"testing"

	"rfs/internal/config"
	"rfs/internal/simnet"
)

// In a build with RDMA, a fabric waits for the kernel's news of devices, which stops the time of a synctest bubble.
func TestASimulatedNetworkUsesNoDeviceOfTheMachine(t *testing.T) {
	cfg := config.DefaultClient().Transport
	cfg.Sockets = simnet.Steady()
	n, err := OpenDaemonNetwork(cfg, config.NewIdentity(), "n1", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if fabric, why := n.Fabric(); fabric != nil || !strings.Contains(why.Error(), "simulated") {
		t.Errorf("fabric %v, because %v", fabric, why)
	}
	if err := n.Close(); err != nil {
		t.Error(err)
	}
}
