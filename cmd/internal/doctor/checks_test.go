package doctor

import (
	"errors"
	"strings"
	"testing"
	"time"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/config"
	"rfs/internal/vfs"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/verbs"
	"rfs/verbs/discover"
)

// healthy returns the facts of a node with an InfiniBand port, in a cluster of two nodes.
func healthy() *Facts {
	return &Facts{
		Root: true, Config: new(config.DefaultClient()), Keys: []Key{{Role: rfs.KeyClient}}, Lockable: 1 << 40, MTUs: map[string]int{"ib0": 2044},
		Devices: []string{"mlx5_0"}, Ports: []discover.Port{{Device: "mlx5_0", State: verbs.PortActive, Link: verbs.LinkInfiniBand, MTU: 5}},
		Discards: map[vfs.Discards][]string{vfs.DiscardsByTrim: {"a/t0"}, vfs.DiscardsNeedless: {"a/t1"}},
		Status: &admin.Status{
			Versions: attr.Versions{Cluster: placement.Newest}, Replicas: make([]attr.ReplicaStatus, 3),
			Nodes: []admin.NodeStatus{{Name: "node1", Transport: "rdma"}, {Name: "node2", Transport: "rdma"}},
		},
	}
}

// Each fault is found by one check, which names it and has a remedy.
func TestEachFaultHasItsCheck(t *testing.T) {
	for want, fault := range map[string]func(*Facts){
		"":                                       func(*Facts) {},
		"critical fuse: no such file":            func(f *Facts) { f.FUSEError = "no such file" },
		"critical mounts: /a: not connected":     func(f *Facts) { f.DeadMounts = map[string]string{"/a": "not connected"} },
		"critical configuration: missing":        func(f *Facts) { f.Config, f.Status, f.ConfigError = nil, nil, "missing" },
		"critical keys: denied":                  func(f *Facts) { f.Keys, f.Status, f.KeyError = nil, nil, "denied" },
		"critical keys: only a scheduler's":      func(f *Facts) { f.Keys[0].Role = rfs.KeyScheduler },
		"warning rdma: none of 1 ports":          func(f *Facts) { f.Ports[0].State = verbs.PortDown },
		"warning rdma: built without":            func(f *Facts) { f.Ports, f.NoPorts = nil, "built without RDMA" },
		"critical rdma: has 0 devices":           func(f *Facts) { f.Ports, f.Devices, f.Config.Transport.Mode = nil, nil, config.ModeRDMA },
		"critical memlock: 64.0 KiB":             func(f *Facts) { f.Lockable = 64 << 10 },
		"critical metadata: no leader":           func(f *Facts) { f.StatusError = "no leader" },
		"warning metadata: refused":              func(f *Facts) { f.Status.Replicas[1].Err = errors.New("refused") },
		"warning clocks: differ by 3s":           func(f *Facts) { f.Status.Replicas[2].Skew = -3 * time.Second },
		"info versions: has version 1":           func(f *Facts) { f.Status.Versions.Cluster = placement.Version1 },
		"critical versions: this rfs understand": func(f *Facts) { f.Status.Versions.Cluster++ },
		"critical links: node2":                  func(f *Facts) { f.Status.Nodes[1].Transport = "" },
		"warning links: 1 of 2 nodes":            func(f *Facts) { f.Status.Nodes[1].Transport = "tcp" },
		"warning mtu: eth0 1500, ib0 2044":       func(f *Facts) { f.MTUs["eth0"] = 1500 },
		"info mtu: 1024":                         func(f *Facts) { f.Ports[0].Link, f.Ports[0].MTU = verbs.LinkEthernet, 3 },
		"warning discards: b/t0: the device":     func(f *Facts) { f.Discards[vfs.DiscardsRefused] = []string{"b/t0"} },
		"warning discards: CAP_SYS_ADMIN":        func(f *Facts) { f.Discards[vfs.DiscardsDenied] = []string{"b/t0"} },
		"info discards: XFS before":              func(f *Facts) { f.Discards[vfs.DiscardsUnbounded] = []string{"b/t0"} },
		"info discards: root file system":        func(f *Facts) { f.Discards[vfs.DiscardsBySystem] = []string{"b/t0"} },
		"info discards: storage.discard":         func(f *Facts) { f.Discards[vfs.DiscardsSwitchedOff] = []string{"b/t0"} },
		"warning cluster: is down": func(f *Facts) {
			f.Status.Problems = []health.Problem{{Severity: health.Warning, Text: "a target is down"}}
		},
	} {
		f := healthy()
		fault(f)
		var got []Check
		for _, c := range f.Checks() {
			if c.Severity != OK {
				got = append(got, c)
			}
		}
		kind, text, _ := strings.Cut(want, ": ")
		if want == "" && len(got) == 0 {
			continue
		}
		if len(got) != 1 || string(got[0].Severity)+" "+got[0].Name != kind || !strings.Contains(got[0].Text, text) || got[0].Remedy == "" && got[0].Text != text {
			t.Errorf("want %q, got %+v", want, got)
		}
	}
}

func TestNoOtherProblemHidesWhichNodeToDrain(t *testing.T) {
	slow := health.Problem{Severity: health.Warning, Name: "path_slow", Remedy: "drain node7"}
	other := health.Problem{Severity: health.Warning, Name: "server_slow"}
	for _, all := range [][]health.Problem{{slow}, {other, slow}, {other, other, slow}} {
		f, shown := healthy(), new(strings.Builder)
		f.Status.Problems = all
		if Show(shown, f.Checks()); strings.Count(shown.String(), slow.Remedy) != 1 {
			t.Errorf("want the remedy once:\n%s", shown)
		}
	}
}

func TestWhatAKernelLacksIsNamed(t *testing.T) {
	for release, want := range map[string]int{"4.18.0-553.el8_10.x86_64": 4, "5.14.0-427.el9.aarch64+64k": 2, "6.6.1": 1, "6.12.0": 0, "7.0": 0} {
		if text := (&Facts{Kernel: release}).fuse().Text; strings.Count(text, "before") != want {
			t.Errorf("want %d missing capabilities: %s", want, text)
		}
	}
}

func TestDisksThatReadDifferentlyAreNamed(t *testing.T) {
	f := Facts{ReadMethods: map[string][]string{"io_uring": {"a/t1", "a/t0"}, "threads": {"b/t0"}}}
	if got, want := f.disks().Text, "targets read: 2 by io_uring, such as a/t0; 1 by threads, such as b/t0"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
