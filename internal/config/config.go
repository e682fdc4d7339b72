// Package config reads the two TOML files of rfs: the daemon's (rfsd.toml) and
// the client's (client.toml).
//
// An unknown key is an error that names its line and the nearest known key. Validate
// reports all errors at once. Sizes and times are strings with a unit: "10GiB", "6s".
// Files are read in every encoding that editors save. `rfsd config init` prints a
// commented file with all defaults (default.toml in this folder).
package config

import (
	_ "embed"
	"os"
	"slices"
	"strings"
)

// DefaultTOML is a commented rfsd.toml with every key and its default.
//
//go:embed default.toml
var DefaultTOML string

// ClientTOML is a commented client.toml with every key and its default.
//
//go:embed client.toml
var ClientTOML string

// Default paths of the files.
const (
	DaemonPath = "/etc/rfs/rfsd.toml"
	ClientPath = "/etc/rfs/client.toml"
)

// Roles of a daemon.
const (
	RoleMeta    = "meta"
	RoleStorage = "storage"
)

// Daemon is rfsd.toml.
type Daemon struct {
	Cluster   Cluster   `toml:"cluster"`
	Node      Node      `toml:"node"`
	Transport Transport `toml:"transport"`
	DPDK      DPDK      `toml:"dpdk"`
	Meta      Meta      `toml:"meta"`
	Rebuild   Rebuild   `toml:"rebuild"`
	Balance   Balance   `toml:"balance"`
	Storage   Storage   `toml:"storage"`
	HTTP      HTTP      `toml:"http"`
	Log       Log       `toml:"log"`
}

// Cluster holds the settings that all daemons of a cluster share.
type Cluster struct {
	// KeyFile is the file with the cluster's id and keys, as `rfsd cluster key` wrote it.
	// Only its owner may read it. Default /etc/rfs/cluster.key.
	KeyFile string `toml:"key_file"`
	// Meta lists the addresses (host:port) of the metadata replicas. One replica that
	// answers is enough, because it names the others. Required.
	Meta []string `toml:"meta"`
}

// Node holds the settings of this machine.
type Node struct {
	// Roles of this daemon: "meta", "storage" or both. Required.
	Roles []string `toml:"roles"`
	// FailureDomain names the machines that can fail together, outermost part first:
	// "rack7/host42". The shards of a stripe go to different domains while there are
	// enough of them. Default: the host's name.
	FailureDomain string `toml:"failure_domain"`
	// Listen is the address (host:port) on which this daemon listens. Default "0.0.0.0:7440".
	Listen string `toml:"listen"`
	// Advertise is the address (host:port) that peers dial. Default: the host's name and the port of Listen.
	Advertise string `toml:"advertise"`
	// Socket is the path of the Unix socket for peers and clients on this host; at
	// most 107 bytes. Default "/run/rfs/rfsd.sock".
	Socket string `toml:"socket"`
	// StateDir is the directory for the node's id and the ids of its targets. Default "/var/lib/rfs".
	StateDir string `toml:"state_dir"`
	// Cache is the memory for the caches of metadata and of the targets' indexes; the roles share it equally. Each role has at least 64 MiB.
	// Default "0": 1/32 of the node's memory or of the cgroup's limit, and 16 GiB at most. The indexes of large targets get more.
	Cache Size `toml:"cache"`
}

// Modes of a Transport.
const (
	ModeAuto = "auto"
	ModeRDMA = "rdma"
	ModeRoCE = "roce"
	ModeDPDK = "dpdk"
	ModeTCP  = "tcp"
)

// Polls of a Transport.
const (
	PollEvent = "event"
	PollBusy  = "busy"
)

// Transport holds the settings of connections to peers.
type Transport struct {
	// Mode is ModeAuto, ModeRDMA, ModeRoCE, ModeDPDK or ModeTCP. ModeAuto uses the best transport that both ends
	// have, for each peer. ModeRDMA and ModeTCP fail if their transport is missing. ModeRoCE does without
	// an RDMA device: the process itself speaks RoCE v2 over UDP, and TCP where it cannot. ModeDPDK
	// does so over the ports of DPDK, and fails if there are none; ModeAuto also uses them if they are given. Default ModeAuto.
	Mode string `toml:"mode"`
	// Devices are the RDMA devices to use. Several devices are separate networks, listed in the
	// same order on all nodes. Default: the device on the route to the peer, and others in subnets that both nodes have.
	Devices []string `toml:"devices"`
	// TrafficClass (DSCP and ECN) of RoCE packets and ServiceLevel of InfiniBand select the lossless class of a fabric.
	// Default 0.
	TrafficClass int `toml:"traffic_class"`
	ServiceLevel int `toml:"service_level"`
	// GIDIndex is the GID of the device to use. Default -1: that of the connection's source address, or else the best.
	GIDIndex int `toml:"gid_index"`
	// PKey is the P_Key of the InfiniBand partition to use. Default 0: that of the first one with full membership.
	PKey int `toml:"pkey"`
	// AckTimeout is the silence after which a device sends packets again. After eight of them a queue pair fails. Default "1s".
	AckTimeout Duration `toml:"ack_timeout"`
	// Poll is PollEvent or PollBusy: a poller of RDMA sleeps until the device has something, or a thread on the device's NUMA node never
	// sleeps, which takes a whole processor for each device while there are links. Default PollEvent.
	Poll string `toml:"poll"`
	// Device has the settings that are different for one device.
	Device []Device `toml:"device"`
	// Streams is the number of links to each peer. Default 0: 4, or 2 for each of Devices if that is more.
	// Over RDMA an idle client keeps only one.
	Streams int `toml:"streams"`
	// Arena is the most memory for payload. Default "256MiB"; a client then takes more while many ranks stream, up to 1/16 of its memory and 4 GiB.
	// A daemon takes as much for each of its targets, within 1/16 of its memory.
	Arena Size `toml:"arena"`
	// ArenaGrows says that the file does not set Arena.
	ArenaGrows bool `toml:"-"`
	// Window is the most payload bytes that a client may have under way to this daemon. Default "64MiB".
	Window Size `toml:"window"`
	// TLSCert, TLSKey and TLSCA (PEM files) turn on mutual TLS for TCP, in addition to the cluster key. Default: off.
	TLSCert string `toml:"tls_cert"`
	TLSKey  string `toml:"tls_key"`
	TLSCA   string `toml:"tls_ca"`
	// TLSOptional also accepts peers without TLS, while a cluster switches to TLS. Default false.
	TLSOptional bool `toml:"tls_optional"`
	// DPDK is the table of that name in the same file, or nil if it has no devices.
	DPDK *DPDK `toml:"-"`
	// Sockets replace those of the operating system in tests. No file sets them.
	Sockets Sockets `toml:"-"`
	// Verbs is a verbs.Provider that replaces libibverbs in benchmarks. No file sets it.
	Verbs any `toml:"-"`
}

// DPDK holds the network ports that the process drives itself, without the kernel. Address, Gateway and Cores go with Devices.
type DPDK struct {
	// Devices are PCI addresses, or virtual devices of DPDK with their arguments. Several are separate networks, listed in the same
	// order on all nodes. Default: none.
	Devices []string `toml:"devices"`
	// Address has the address of each port with the length of its network's prefix. Required for each.
	Address []string `toml:"address"`
	// Gateway has the router behind which each port finds other networks. Default: none.
	Gateway []string `toml:"gateway"`
	// Cores are the processors that poll the ports, and do nothing else. Default: threads that sleep while nothing arrives.
	Cores []int `toml:"cores"`
	// VLAN is the number of the virtual network. Default 0: none.
	VLAN int `toml:"vlan"`
	// MTU is the longest IP packet in bytes. Default 9000, or the most that the device can do.
	MTU int `toml:"mtu"`
	// Memory is for packets. Default "128MiB".
	Memory Size `toml:"memory"`
	// NoHuge does without huge pages, for tests and virtual devices. Default false.
	NoHuge bool `toml:"no_huge"`
}

// Device has the settings of a Transport that are different for one RDMA device. Those that are nil are not.
type Device struct {
	Name         string `toml:"name"`
	TrafficClass *int   `toml:"traffic_class"`
	ServiceLevel *int   `toml:"service_level"`
	GIDIndex     *int   `toml:"gid_index"`
}

// Settings returns the settings of the device in t.
func (d *Device) Settings(t *Transport) (trafficClass, serviceLevel, gidIndex int) {
	pick := func(own *int, common int) int {
		if own != nil {
			return *own
		}
		return common
	}
	return pick(d.TrafficClass, t.TrafficClass), pick(d.ServiceLevel, t.ServiceLevel), pick(d.GIDIndex, t.GIDIndex)
}

// Meta holds the settings of this daemon's metadata replica.
type Meta struct {
	// Dir is the directory for the Raft log and the state. Default "/var/lib/rfs/meta".
	Dir string `toml:"dir"`
	// Join is true for a replica that `rfs meta add` will add to a running cluster. With an
	// empty dir the replica waits for that, and takes no part in `rfsd cluster init`. Default false.
	Join bool `toml:"join"`
	// TargetLease is the time without a message after which a target counts as down. Default "6s".
	TargetLease Duration `toml:"target_lease"`
	// SessionLease is the time without a message after which a client's session ends, with its
	// locks and open files. Default "30s".
	SessionLease Duration `toml:"session_lease"`
	// MaxGrants bounds the open files of all clients together, and also their delegations. Default 0: 8 388 608.
	MaxGrants int `toml:"max_grants"`
}

// Rebuild says how the metadata service deals with lost targets. The replica that leads uses its own settings.
type Rebuild struct {
	// After is how long a target may be down before the other targets rebuild its data. Default "10m".
	After Duration `toml:"after"`
}

// Balance says whether the metadata service moves slots between targets. The replica that leads uses its own settings.
type Balance struct {
	// Enabled says that slots move until each target has its share. Without it they leave only lost and draining targets.
	// Default true.
	Enabled bool `toml:"enabled"`
}

// Storage holds the targets of this daemon.
type Storage struct {
	// ScrubEvery is the time in which each target reads and checks all that it stores. "0": only when
	// `rfs target scrub` asks. Default "30 days".
	ScrubEvery Duration `toml:"scrub_every"`
	// IOUring lets targets read through io_uring where the host allows it. Otherwise they use threads. Default true.
	IOUring bool `toml:"io_uring"`
	// Discard lets targets return freed space to their file systems, and trim it. Default true.
	Discard bool `toml:"discard"`
	// Targets has one target for each disk.
	Targets []Target `toml:"target"`
}

// Target is one store.
type Target struct {
	// Dir is the directory, on a file system of its own. An empty directory is formatted. Required.
	Dir string `toml:"dir"`
	// Capacity is the space that the target may use. Default "0": 95% of its file system.
	Capacity Size `toml:"capacity"`
	// Timeout is the time that the disk may take for one operation. A slower disk counts as failed
	// until it answers again. Default "20s", because a loaded disk takes seconds, and clients need not
	// wait until the kernel resets a hanging disk after 30 s.
	Timeout Duration `toml:"timeout"`
}

// HTTP holds the settings of the endpoint for admins and Prometheus.
type HTTP struct {
	// Listen is the address of the status page, /metrics, /healthz and, for this host only, /debug/pprof. They need no
	// authentication: use the management network. "" turns them off. Default "127.0.0.1:7441".
	Listen string `toml:"listen"`
	// Names lets the status page show the names of jobs and users. Default false.
	Names bool `toml:"names"`
}

// Log holds the settings of the daemon's log, which goes to standard error.
type Log struct {
	// Level is "debug", "info", "warn" or "error". Default "info".
	Level string `toml:"level"`
	// Format is "text" or "json". Default "text".
	Format string `toml:"format"`
}

// Client is client.toml.
type Client struct {
	// Meta lists addresses of metadata replicas, as in rfsd.toml, or "unix:/path" for a
	// socket on this host. Required.
	Meta []string `toml:"meta"`
	// KeyFile is the file with the cluster's id and keys. Default /etc/rfs/cluster.key.
	KeyFile string `toml:"key_file"`
	// Transport and DPDK are as in rfsd.toml.
	Transport Transport `toml:"transport"`
	DPDK      DPDK      `toml:"dpdk"`
	// Soft makes requests fail with EIO if the cluster has not answered after Timeout. Without
	// Soft they wait until it answers, like on an NFS hard mount. Default false.
	Soft bool `toml:"soft"`
	// Timeout is the time that a soft client waits. Default "60s".
	Timeout Duration `toml:"timeout"`
	// DirSync sends each change of names to the metadata service before the call returns. Without
	// DirSync, changes in a directory that no other client uses may follow some milliseconds later,
	// or at fsync. Default false.
	DirSync bool `toml:"dir_sync"`
}

// DefaultDaemon returns the default configuration of a daemon.
func DefaultDaemon() Daemon {
	host, err := os.Hostname()
	if err != nil {
		host = "localhost"
	}
	return Daemon{
		Cluster:   Cluster{KeyFile: "/etc/rfs/cluster.key"},
		Node:      Node{FailureDomain: host, Listen: "0.0.0.0:7440", Socket: "/run/rfs/rfsd.sock", StateDir: "/var/lib/rfs"},
		Transport: defaultTransport(),
		DPDK:      defaultDPDK(),
		Meta:      Meta{Dir: "/var/lib/rfs/meta", TargetLease: Seconds(6), SessionLease: Seconds(30)},
		Rebuild:   Rebuild{After: Seconds(600)},
		Balance:   Balance{Enabled: true},
		Storage:   Storage{ScrubEvery: Seconds(30 * 24 * 3600), IOUring: true, Discard: true},
		HTTP:      HTTP{Listen: "127.0.0.1:7441"},
		Log:       Log{Level: "info", Format: "text"},
	}
}

// DefaultClient returns the default configuration of a client.
func DefaultClient() Client {
	c := Client{KeyFile: "/etc/rfs/cluster.key", Transport: defaultTransport(), DPDK: defaultDPDK(), Timeout: Seconds(60)}
	c.Transport.ArenaGrows = true
	return c
}

func defaultTransport() Transport {
	return Transport{Mode: ModeAuto, Poll: PollEvent, GIDIndex: -1, AckTimeout: Seconds(1), Arena: Size{256 << 20}, Window: Size{64 << 20}}
}

func defaultDPDK() DPDK { return DPDK{MTU: 9000, Memory: Size{128 << 20}} }

// SplitAddress returns the network and address of an entry of meta: "tcp" and
// host:port, or "unix" and a path.
func SplitAddress(s string) (network, address string) {
	if path, ok := strings.CutPrefix(s, "unix:"); ok {
		return "unix", path
	}
	return "tcp", s
}

// Has reports whether the daemon has the role.
func (c *Daemon) Has(role string) bool { return slices.Contains(c.Node.Roles, role) }
