package doctor

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host/fusecaps"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/verbs"
	"rfs/verbs/discover"
)

// A Check is one finding. Its tags are the format of `rfs doctor --json`.
type Check struct {
	Name     string          `json:"name"`
	Severity health.Severity `json:"severity"` // OK if the check found nothing wrong
	Text     string          `json:"text"`
	Remedy   string          `json:"remedy,omitempty"` // empty if Text already includes the remedy
}

// OK is the severity of a check that has found nothing wrong.
const OK health.Severity = "ok"

func fine(format string, args ...any) *Check {
	return &Check{Severity: OK, Text: fmt.Sprintf(format, args...)}
}

func found(s health.Severity, remedy, format string, args ...any) *Check {
	return &Check{Severity: s, Text: fmt.Sprintf(format, args...), Remedy: remedy}
}

// Checks evaluates the facts. It skips the checks that depend on one that has failed.
func (f *Facts) Checks() (all []Check) {
	for _, x := range []struct {
		name  string
		check func() *Check
	}{
		{"fuse", f.fuse}, {"mounts", f.mounts}, {"configuration", f.configuration}, {"keys", f.keys}, {"rdma", f.rdma}, {"memlock", f.memlock},
		{"metadata", f.metadata}, {"clocks", f.clocks}, {"versions", f.versions}, {"links", f.links}, {"mtu", f.mtu},
		{"disks", f.disks}, {"discards", f.discards}, {"waits", f.waits}, {"cluster", f.cluster},
	} {
		if c := x.check(); c != nil {
			c.Name = x.name
			all = append(all, *c)
		}
	}
	return all
}

func (f *Facts) fuse() *Check {
	if f.FUSEError != "" {
		return found(health.Critical, "", "%s", f.FUSEError)
	}
	text := "/dev/fuse opens, on Linux " + f.Kernel
	lacked, _ := fusecaps.LackedBy(f.Kernel) // nothing is known of a kernel without a version
	for _, c := range lacked {
		text += "; " + c.String()
	}
	if len(lacked) > 0 {
		text += " (unless its vendor has added that)"
	}
	return fine("%s", text)
}

func (f *Facts) mounts() *Check {
	var dead []string
	for point, why := range f.DeadMounts {
		dead = append(dead, cli.Name(point)+": "+why)
	}
	switch slices.Sort(dead); {
	case len(dead) > 0:
		return found(health.Critical, "if the cluster answers, `rfs umount` the directory and mount it again", "%s", strings.Join(dead, "; "))
	case len(f.Mounts) > 0:
		return fine("%d of %[1]d answer", len(f.Mounts))
	}
	return nil
}

func (f *Facts) configuration() *Check {
	if f.Config == nil {
		return found(health.Critical, "", "%s", strings.ReplaceAll(f.ConfigError, "\n", "; "))
	}
	return fine("metadata replicas %s; transport %s", strings.Join(f.Config.Meta, ", "), f.Config.Transport.Mode)
}

func (f *Facts) keys() *Check {
	var roles []string
	for _, k := range f.Keys {
		roles = append(roles, string(k.Role))
	}
	switch roles = slices.Compact(roles); {
	case f.Config == nil:
		return nil
	case f.KeyError != "":
		return found(health.Critical, "", "%s", f.KeyError)
	case !slices.ContainsFunc(f.Keys, func(k Key) bool { return k.Role != rfs.KeyScheduler }):
		return found(health.Critical, "use a key file with a client's key", "%s has only a scheduler's key, which cannot mount", f.Config.KeyFile)
	}
	return fine("%s has keys of the roles: %s", f.Config.KeyFile, strings.Join(roles, ", "))
}

// activePorts returns the ports that this node would use.
func (f *Facts) activePorts() []discover.Port {
	if f.Config != nil && f.Config.Transport.Mode == config.ModeTCP {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(f.Ports), func(p discover.Port) bool { return p.State != verbs.PortActive })
}

func (f *Facts) rdma() *Check {
	mode, without := config.ModeAuto, health.Warning
	if f.Config != nil {
		mode = f.Config.Transport.Mode
	}
	if mode != config.ModeAuto {
		without = health.Critical
	}
	switch active := f.activePorts(); {
	case mode == config.ModeTCP:
		return fine("the configuration asks for TCP")
	case f.Config != nil && f.Config.Transport.DPDK != nil:
		return fine("the ports of DPDK belong to the mount, whose log says whether their links are up")
	case len(active) > 0:
		return fine("%d of %d ports are active", len(active), len(f.Ports))
	case len(f.Ports) > 0:
		return found(without, "check cable, switch and subnet manager; `rfs net devices` lists the ports", "none of %d ports is active", len(f.Ports))
	case len(f.Devices) > 0 || mode != config.ModeAuto:
		return found(without, "install libibverbs with the device's provider, and a build of rfs with RDMA", "the kernel has %d devices, and rfs can use none: %s", len(f.Devices), f.NoPorts)
	}
	return fine("there is no device, so that links use TCP")
}

func (f *Facts) memlock() *Check {
	if f.Config == nil || len(f.activePorts()) == 0 || f.Config.Transport.Mode == config.ModeRoCE {
		return fine("no device locks memory")
	}
	if need := f.Config.Transport.Arena.Bytes; f.Lockable < need {
		return found(health.Critical, "raise `ulimit -l`; in a unit of systemd, also slurmd's: LimitMEMLOCK=infinity",
			"the process may lock %s, and the device needs transport.arena: %s", cli.Bytes(f.Lockable), cli.Bytes(need))
	}
	return fine("the process may lock all of transport.arena")
}

// answered reports whether the cluster has returned its status.
func (f *Facts) answered() bool { return f.Status != nil && f.StatusError == "" }

func (f *Facts) metadata() *Check {
	const remedy = "check that rfsd runs there, and then the address, the firewall and the key"
	switch {
	case f.StatusError != "":
		return found(health.Critical, remedy, "%s", f.StatusError)
	case f.Status == nil:
		return nil
	}
	for _, r := range f.Status.Replicas {
		if r.Err != nil {
			return found(health.Warning, remedy, "%s does not answer: %v", r.Addr.Address, r.Err)
		}
	}
	for _, g := range f.Status.Groups {
		switch {
		case !g.Answers:
			return found(health.Critical, "see `rfs status`", "metadata group %d does not answer", g.Number)
		case len(g.Down) > 0:
			return found(health.Warning, remedy, "%s takes no part in metadata group %d", g.Down[0], g.Number)
		}
	}
	return fine("all %d replicas answer", len(f.Status.Replicas))
}

// clocks checks for clock skew. It passes only the clocks to package health, so that no other problem is reported
// here.
func (f *Facts) clocks() *Check {
	if !f.answered() {
		return nil
	}
	p, most := health.Picture{Leads: true}, time.Duration(0)
	for _, r := range f.Status.Replicas {
		p.Replicas, most = append(p.Replicas, attr.ReplicaStatus{Addr: r.Addr, Skew: r.Skew}), max(most, r.Skew.Abs())
	}
	if wrong := health.Find(&p); len(wrong) > 0 {
		return found(wrong[0].Severity, wrong[0].Remedy, "%s", wrong[0].Text)
	}
	return fine("this host and the replicas differ by %v", most.Round(time.Millisecond))
}

func (f *Facts) versions() *Check {
	if !f.answered() {
		return nil
	}
	switch v := f.Status.Versions; {
	case v.Cluster > placement.Newest:
		return found(health.Critical, "install the cluster's release here", "the cluster has version %d, and this rfs understands %d", v.Cluster, placement.Newest)
	case v.Cluster < placement.Newest:
		return found(health.Info, "`rfs cluster upgrade` raises it when all machines have this release", "the cluster has version %d, and this rfs understands %d", v.Cluster, placement.Newest)
	}
	return fine("rfs %s; the cluster has version %d", f.Version.Version, placement.Newest)
}

func (f *Facts) links() *Check {
	if !f.answered() {
		return nil
	}
	nodes, first := map[string]int{}, map[string]string{} // by carrier
	for _, n := range f.Status.Nodes {
		if nodes[n.Transport]++; nodes[n.Transport] == 1 {
			first[n.Transport] = n.Name + ": " + n.Reason
		}
	}
	switch all := len(f.Status.Nodes); {
	case nodes[""] > 0:
		return found(health.Critical, "check that rfsd runs there, and the firewall; `rfs status` lists all", "%d of %d nodes cannot be reached, such as %s", nodes[""], all, first[""])
	case nodes["tcp"] > 0 && len(f.activePorts()) > 0:
		return found(health.Warning, "`rfs net route NODE` says why", "%d of %d nodes are reached by TCP in spite of an active RDMA port, such as %s", nodes["tcp"], all, first["tcp"])
	}
	return fine("%d nodes by RDMA, %d by TCP, %d on this host", nodes["rdma"], nodes["tcp"], nodes["unix"])
}

func (f *Facts) mtu() *Check {
	for _, p := range f.activePorts() {
		if p.Link == verbs.LinkEthernet && p.MTU.Bytes() < 4096 {
			return found(health.Info, "jumbo frames of 4200 bytes or more, on all hosts and switches, give 4096", "%s sends RoCE packets of %v bytes", p.Device, p.MTU)
		}
	}
	var all []string
	for _, name := range slices.Sorted(maps.Keys(f.MTUs)) {
		all = append(all, fmt.Sprint(name, " ", f.MTUs[name]))
	}
	switch sizes := slices.Compact(slices.Sorted(maps.Values(f.MTUs))); len(sizes) {
	case 0:
		return nil
	case 1:
		return fine("%s", strings.Join(all, ", "))
	}
	return found(health.Warning, "give them one MTU, unless they are different networks", "the interfaces to the nodes differ: %s", strings.Join(all, ", "))
}

// waits reports a half-dead link or disk that the check of the cluster does not. The first two kinds say which node to
// drain.
func (f *Facts) waits() *Check {
	if !f.answered() || len(f.Status.Problems) == 0 {
		return nil
	}
	others := f.Status.Problems[1:]
	for _, name := range []string{"client_slow", "path_slow", "servers_cut", "server_slow"} {
		if i := slices.IndexFunc(others, func(p health.Problem) bool { return p.Name == name }); i >= 0 {
			return found(others[i].Severity, others[i].Remedy, "%s", others[i].Text)
		}
	}
	return nil
}

func (f *Facts) cluster() *Check {
	switch {
	case !f.answered():
		return nil
	case len(f.Status.Problems) == 0:
		return fine("it has no problem")
	}
	worst := f.Status.Problems[0]
	remedy := fmt.Sprintf("%s; `rfs status` has all %d problems, with their remedies", worst.Remedy, len(f.Status.Problems))
	return found(worst.Severity, strings.TrimPrefix(remedy, "; "), "%s", worst.Text)
}

// Show prints the checks.
func Show(w io.Writer, all []Check) {
	for _, c := range all {
		fmt.Fprintf(w, "%-9s %-14s %s\n", c.Severity, c.Name, cli.Name(c.Text))
		if c.Remedy != "" {
			fmt.Fprintf(w, "%24s %s\n", "", c.Remedy)
		}
	}
}
