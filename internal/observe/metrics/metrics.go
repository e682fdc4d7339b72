// Package metrics defines the metrics of rfs and serves them to Prometheus. A process
// has one registry. In a process with several daemons (`rfs dev`) the labels node,
// target and replica tell them apart.
//
// Requests are measured as they happen:
//
//	rfs_request_seconds{side,op,target}         latency; side is client, server or s3
//	rfs_requests_total{side,op,target,status}
//	rfs_request_bytes_total{side,op,target}     payload moved
//	rfs_requests_in_flight{side,target}         requests being served or waited for
//	rfs_retries_total{reason}                   stale_tag, stale_epoch, broken, ...
//	rfs_crc_failures_total{where,target}        blocks that did not match their checksum: wire, disk
//
// All other metrics are read from their owners when Prometheus asks (AddSource); the table below names them. The
// label target has the first 8 digits of a target's id, or "meta" for a metadata request; rfs_target_info has the
// names of the targets. The names are an interface, documented in docs/admin/monitoring.md: they change only with a
// release note.
package metrics

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Registry holds all collectors of the process.
var Registry = prometheus.NewRegistry()

// Sides of a request.
const (
	Client = "client"
	Server = "server"
)

// latency has buckets from 50 us (a cached read over a Unix socket) to 26 s (nearly a session's lease). Each is twice
// the one before.
var latency = prometheus.ExponentialBuckets(50e-6, 2, 20)

var (
	requestSeconds = prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "rfs_request_seconds",
		Help: "Time from a request to its answer.", Buckets: latency}, []string{"side", "op", "target"})
	requests = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "rfs_requests_total",
		Help: "Requests by the status of their answer."}, []string{"side", "op", "target", "status"})
	requestBytes = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "rfs_request_bytes_total",
		Help: "Payload moved by requests."}, []string{"side", "op", "target"})
	inFlight = prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "rfs_requests_in_flight",
		Help: "Requests being served or waited for."}, []string{"side", "target"})

	// Retries counts requests that were sent again, by reason.
	Retries = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "rfs_retries_total",
		Help: "Requests that were sent again."}, []string{"reason"})
	// CRCFailures counts blocks that did not match their checksum, by place (wire, disk) and target.
	CRCFailures = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "rfs_crc_failures_total",
		Help: "Blocks that did not match their checksum."}, []string{"where", "target"})
)

// family is a metric that is read from its owner.
type family struct {
	name, help string
	kind       prometheus.ValueType
	labels     []string
}

const (
	counter = prometheus.CounterValue
	gauge   = prometheus.GaugeValue
)

var families = []family{
	{"rfs_problem", "1 for each problem, as rfs status lists them. A daemon emits its own, the metadata leader those of the whole cluster.", gauge, []string{"name", "severity", "subject"}},
	{"rfs_problems", "Number of these problems.", gauge, []string{"severity"}},
	{"rfs_target_info", "1 for each target of the cluster. Its label target is that of other metrics, and name is what people call the target. From the metadata leader, as the next two.", gauge, []string{"target", "name", "node"}},
	{"rfs_pool_slots", "Slots of a pool: all, degraded (with a member that is down or syncing), at_risk (one more lost target loses data), blocked (cannot be written), unreadable (too few members can be read).", gauge, []string{"pool", "state"}},
	{"rfs_raft_replica_up", "1 while the replica answers the leader.", gauge, []string{"replica"}},
	{"rfs_meta_disk_bytes", "Space on the disk of meta.dir: free, and the reserve below which the replica gives up leadership.", gauge, []string{"replica", "kind"}},
	{"rfs_transport_links", "Open links by carrier, and the reason why no better one is used.", gauge, []string{"node", "carrier", "reason"}},
	{"rfs_transport_clients", "Clients for which the daemon reserves memory and credits.", gauge, []string{"node"}},
	{"rfs_transport_bytes_total", "Bytes on the wire, frames included.", counter, []string{"node", "direction"}},
	{"rfs_transport_frames_total", "Frames on the wire.", counter, []string{"node", "direction"}},
	{"rfs_transport_events_total", "Events of the transport: resent, duplicate, cancelled, credit_wait, link_error, bad_frame, refused.", counter, []string{"node", "event"}},
	{"rfs_rdma_qpairs", "Open queue pairs.", gauge, []string{"node"}},
	{"rfs_rdma_bytes_total", "Payload that the devices moved for this daemon: read from and written to its peers' memory.", counter, []string{"node", "direction"}},
	{"rfs_rdma_events_total", "Events of queue pairs: message, no_credit, qpair_error, device_error.", counter, []string{"node", "event"}},
	{"rfs_arena_bytes", "Memory for payload: limit, mapped, huge, used.", gauge, []string{"node", "kind"}},
	{"rfs_arena_waits_total", "Requests that waited for memory.", counter, []string{"node"}},
	{"rfs_raft_term", "Raft term.", gauge, []string{"replica"}},
	{"rfs_raft_leader", "1 on the replica that leads.", gauge, []string{"replica"}},
	{"rfs_raft_commit_index", "Highest index known committed.", gauge, []string{"replica"}},
	{"rfs_raft_applied_index", "Highest index applied.", gauge, []string{"replica"}},
	{"rfs_raft_lag", "Committed entries that are not applied yet.", gauge, []string{"replica"}},
	{"rfs_meta_sessions", "Clients with a session.", gauge, []string{"replica"}},
	{"rfs_meta_inodes", "Files, directories, links.", gauge, []string{"replica"}},
	{"rfs_meta_purge_queue", "Removed files whose shards are still to be deleted.", gauge, []string{"replica"}},
	{"rfs_meta_sparse_packs", "Packs of small files that are under half full. They are rewritten after a minute.", gauge, []string{"replica"}},
	{"rfs_meta_trash_files", "Removed names that can be restored.", gauge, []string{"replica"}},
	{"rfs_meta_trash_bytes", "Sizes of their files when they were removed. A file counts for each of its names.", gauge, []string{"replica"}},
	{"rfs_meta_stock_files", "Kept copies of files that were staged in.", gauge, []string{"replica"}},
	{"rfs_meta_stock_bytes", "Their sizes. They take space only where no other file shares their bytes.", gauge, []string{"replica"}},
	{"rfs_meta_snapshots", "Snapshots that can be read.", gauge, []string{"replica"}},
	{"rfs_meta_snapshot_held_bytes", "Bytes that snapshots keep and no file has any more. They count for each account that keeps them.", gauge, []string{"replica"}},
	{"rfs_meta_failed_snapshot_schedules", "Accounts with a schedule whose last snapshot has failed. `rfs snapshot ls` says why.", gauge, []string{"replica"}},
	{"rfs_meta_long_applies_total", "Times that metadata commands kept all others waiting for more than 20 ms.", counter, []string{"replica"}},
	{"rfs_group_leader", "1 on the replica that leads a further metadata group. The metrics rfs_raft_* and rfs_meta_* are those of group 0.", gauge, []string{"group", "replica"}},
	{"rfs_group_replica_up", "1 while the replica answers the leader of its group.", gauge, []string{"group", "replica"}},
	{"rfs_group_term", "Raft term of the group.", gauge, []string{"group", "replica"}},
	{"rfs_group_applied_index", "Highest index applied. Its rate is the load of the group.", gauge, []string{"group", "replica"}},
	{"rfs_group_lag", "Committed entries that are not applied yet.", gauge, []string{"group", "replica"}},
	{"rfs_group_inodes", "Files, directories and links in the group.", gauge, []string{"group", "replica"}},
	{"rfs_group_purge_queue", "Its removed files whose shards are still to be deleted.", gauge, []string{"group", "replica"}},
	{"rfs_group_trash_bytes", "As rfs_meta_trash_bytes, for the group.", gauge, []string{"group", "replica"}},
	{"rfs_group_stock_bytes", "As rfs_meta_stock_bytes, for the group.", gauge, []string{"group", "replica"}},
	{"rfs_group_snapshot_held_bytes", "As rfs_meta_snapshot_held_bytes, for the group.", gauge, []string{"group", "replica"}},
	{"rfs_group_failed_snapshot_schedules", "As rfs_meta_failed_snapshot_schedules, for the group.", gauge, []string{"group", "replica"}},
	{"rfs_degraded_slots", "Slots with a member that is down or syncing. From the metadata leader, as the next two.", gauge, []string{"replica"}},
	{"rfs_rebuild_shards", "Shards of slots that were on lost targets: left, of which moving, stuck (no target can take them) or short (too few members are up).", gauge, []string{"replica", "state"}},
	{"rfs_rebuild_seconds_left", "Estimated time until lost targets are rebuilt; 0 if it is not known.", gauge, []string{"replica"}},
	{"rfs_balance_shards", "Shards of slots that are to move between targets: left, of which moving, or stuck (no target can take them). From the metadata leader.", gauge, []string{"replica", "state"}},
	{"rfs_balance_seconds_left", "Estimated time until these have moved; 0 if it is not known.", gauge, []string{"replica"}},
	{"rfs_target_index_rebuilds_total", "Indexes of a target that were lost or damaged, and made anew, since rfsd started.", counter, []string{"target"}},
	{"rfs_target_up", "1 while the target is up in the cluster map.", gauge, []string{"target"}},
	{"rfs_target_bytes", "Space of a target: capacity, used, free.", gauge, []string{"target", "kind"}},
	{"rfs_target_events_total", "Events of a target: put, commit, drop, fold, read, sync, flush, read_error, write_error.", counter, []string{"target", "event"}},
	{"rfs_stripe_events_total", "Events of slot leaders: settled, forward, back, lost, repair, repair_error, fold, fold_error, repack, repack_error.", counter, []string{"node", "event"}},
	{"rfs_repair_bytes_total", "Bytes of shards sent to targets that lacked them.", counter, []string{"node"}},
	{"rfs_resync_slots", "Slots of the node's targets that are still to be synced.", gauge, []string{"node"}},
	{"rfs_resync_slots_total", "Slots that were synced.", counter, []string{"node"}},
	{"rfs_resync_stripes_total", "Stripes that were compared with their peers'.", counter, []string{"node"}},
	{"rfs_freed_total", "Times that targets have freed bytes. The reasons given_up and stranded mean a loss.", counter, []string{"node", "reason"}},
	{"rfs_quarantine_bytes", "Space of the versions that a target has given up, and keeps for rfs fsck.", gauge, []string{"target"}},
	{"rfs_quarantine_events_total", "Shards that a target's quarantine has kept or missed, and stripes that it has evicted.", counter, []string{"target", "event"}},
	{"rfs_store_unconverted", "1 while the store of a target has an older format, or is being converted.", gauge, []string{"target"}},
	{"rfs_scrub_blocks_total", "Blocks that the scrub of a target has read and checked.", counter, []string{"target"}},
	{"rfs_scrub_shards_total", "Shards that the scrub of a target found bad, and those of them that were repaired.", counter, []string{"target", "event"}},
	{"rfs_scrub_stripes_total", "Stripes whose members disagreed, and which the scrub of their leader has settled.", counter, []string{"target"}},
	{"rfs_scrub_end_seconds", "Time at which the last complete scrub of a target ended, in seconds since 1970; 0: there was none.", gauge, []string{"target"}},
	{"rfs_scrub_late", "1 while the scrub of a target takes longer than it may.", gauge, []string{"target"}},
	{"rfs_stripe_backlog", "Recently changed stripes that leaders still have to settle or fold.", gauge, []string{"node"}},
	{"rfs_target_io_bytes_total", "Bytes of shards written and read.", counter, []string{"target", "direction"}},
	{"rfs_job_requests_total", "Requests of programs to mounts, by job (empty: mounts for no job), user id and operation. From the metadata leader, as the next two: of the 100 jobs with the highest load, and 1000 series of each metric at most.", counter, []string{"job", "uid", "op"}},
	{"rfs_job_bytes_total", "Bytes that these requests read and wrote.", counter, []string{"job", "uid", "op"}},
	{"rfs_job_seconds_total", "Time that these requests took. Its rate is the number of requests under way.", counter, []string{"job", "uid", "op"}},
	{"rfs_way_bytes_total", "Bytes that all clients read and wrote, by their way: fuse, ring, s3, or copy (rfs put and rfs get). From the metadata leader.", counter, []string{"way", "op"}},
	{"rfs_quota_used", "Part of a quota that is used, of its bytes or its files, whichever is more. From the leader of each metadata group: of its 100 fullest.", gauge, []string{"quota"}},

	{"rfs_mount_bytes_total", "Bytes that programs read and wrote through this mount, by their way: fuse or ring. From mounts, as the next five.", counter, []string{"way", "op"}},
	{"rfs_ring_fallbacks_total", "Requests that a ring sent back, by reason: cached (the page cache answers faster), mapped (a program may have stored into a mapping of the file), privileged (a write to a file with set-ID bits or capabilities), unbound (a descriptor of the file was closed; the program binds it again). The first two then go through FUSE.", counter, []string{"reason"}},
	{"rfs_ring_refusals_total", "Sessions, rings and buffers that programs did not get, by the mount option that limits them: rings or ring_memory.", counter, []string{"limit"}},
	{"rfs_mount_unstored", "Changes that would be lost if the process of this mount were killed now: one for each file or directory and thread. Only from mounts in the background.", gauge, nil},
	{"rfs_ring_objects", "What programs hold of this mount: sessions (one for each process), rings, buffers.", gauge, []string{"kind"}},
	{"rfs_ring_memory_bytes", "Memory of the rings and buffers: used by all users, and the limit of one.", gauge, []string{"kind"}},

	{"rfs_cache_up", "1 while the cache on the node's disk is read and filled. `rfs cache status` says why it is not. From mounts with the option cache_dir, as the next three.", gauge, []string{"dir"}},
	{"rfs_cache_space_bytes", "Space of the cache: size, used.", gauge, []string{"dir", "kind"}},
	{"rfs_cache_bytes_total", "Bytes that reads found in the cache (hit) or did not (missed), and that were written to it.", counter, []string{"dir", "kind"}},
	{"rfs_cache_events_total", "Events of the cache: pieces that were evicted or damaged, and disk_fault (the disk has failed, was full, or was too slow).", counter, []string{"dir", "event"}},

	{"rfs_roce_packets_total", "Packets of RoCE in software, by event: sent, resent (after a loss), received, duplicate (received again), marked (by a congested switch), strange and damaged (dropped: no connection has the sender; wrong checksum).", counter, []string{"node", "device", "event"}},
	{"rfs_roce_payload_bytes_total", "Payload that a port of DPDK sent: read by the device from where it was (in place), or copied into packets first.", counter, []string{"node", "device", "sent"}},
	{"rfs_roce_window_bytes", "Bytes that the congestion windows of all queue pairs of RoCE in software let be under way.", gauge, []string{"node", "device"}},
}

// Emit reports a value of one of the families, with its labels in their order.
type Emit func(name string, value float64, labels ...string)

var sources = &collector{descs: map[string]described{}}

func init() {
	for _, f := range families {
		sources.descs[f.name] = described{prometheus.NewDesc(f.name, f.help, f.labels, nil), f.kind}
	}
	Registry.MustRegister(requestSeconds, requests, requestBytes, inFlight, Retries, CRCFailures, sources,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
}

// AddSource registers src, which is then called at each scrape until remove is called.
func AddSource(src func(Emit)) (remove func()) {
	sources.mu.Lock()
	defer sources.mu.Unlock()
	s := &src
	sources.all = append(sources.all, s)
	return func() {
		sources.mu.Lock()
		defer sources.mu.Unlock()
		// Clone the list, because Collect may be reading the old one.
		sources.all = slices.DeleteFunc(slices.Clone(sources.all), func(x *func(Emit)) bool { return x == s })
	}
}

// collector reads the metrics of all sources.
type collector struct {
	descs map[string]described

	mu  sync.Mutex
	all []*func(Emit)
}

type described struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d.desc
	}
}

// Collect adds up the values that several sources emit with the same labels, as the servers of a node's targets do.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	c.mu.Lock()
	all := c.all
	c.mu.Unlock()
	type sum struct {
		described
		labels []string
		value  float64
	}
	sums := map[string]*sum{}
	for _, src := range all {
		(*src)(func(name string, value float64, labels ...string) {
			d, ok := c.descs[name]
			if !ok {
				panic(fmt.Sprintf("metrics: no family %s", name))
			}
			key := name + "\x00" + strings.Join(labels, "\x00")
			x := sums[key]
			if x == nil {
				x = &sum{described: d, labels: labels}
				sums[key] = x
			}
			x.value += value
		})
	}
	for _, x := range sums {
		ch <- prometheus.MustNewConstMetric(x.desc, x.kind, x.value, x.labels...)
	}
}

// OK is the status of most requests.
const OK = "ok"

// Begin counts a request in flight; the caller calls Dec on the result when it ends.
func Begin(side, target string) prometheus.Gauge {
	seriesMu.RLock()
	g := allInFlight[[2]string{side, target}]
	seriesMu.RUnlock()
	if g == nil {
		g = inFlight.WithLabelValues(side, target)
		seriesMu.Lock()
		allInFlight[[2]string{side, target}] = g
		seriesMu.Unlock()
	}
	g.Inc()
	return g
}

// Observe records one request that began at start, was answered with status, and
// moved the given bytes. Begin and Observe do not allocate.
func Observe(side, op, target, status string, start time.Time, bytes int) {
	s := seriesOf([4]string{side, op, target, status})
	s.seconds.Observe(time.Since(start).Seconds())
	s.requests.Inc()
	s.bytes.Add(float64(bytes))
}

// series holds the metrics of requests with the same labels. allSeries caches them, because a lookup in Prometheus's
// vectors costs more than the update itself.
type series struct {
	seconds  prometheus.Observer
	requests prometheus.Counter
	bytes    prometheus.Counter
}

var (
	seriesMu    sync.RWMutex
	allSeries   = map[[4]string]*series{}
	allInFlight = map[[2]string]prometheus.Gauge{}
)

func seriesOf(l [4]string) *series {
	seriesMu.RLock()
	s := allSeries[l]
	seriesMu.RUnlock()
	if s == nil {
		s = addSeries(l)
	}
	return s
}

func addSeries(l [4]string) *series {
	s := &series{requestSeconds.WithLabelValues(l[:3]...), requests.WithLabelValues(l[:]...), requestBytes.WithLabelValues(l[:3]...)}
	seriesMu.Lock()
	defer seriesMu.Unlock()
	allSeries[l] = s
	return s
}

// Handler serves the registry.
func Handler() http.Handler {
	return promhttp.HandlerFor(Registry, promhttp.HandlerOpts{EnableOpenMetrics: true})
}

// EmitEach emits one series of a metric for each entry of counts. The key of the entry is the last label.
func EmitEach[N int | int64](emit Emit, metric string, counts map[string]N, labels ...string) {
	for last, n := range counts {
		emit(metric, float64(n), append(slices.Clip(labels), last)...)
	}
}
