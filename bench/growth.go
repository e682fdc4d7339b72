package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/client"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// GrowthOptions say how far Measure fills a cluster.
type GrowthOptions struct {
	Sizes    []int         // numbers of files at which to measure
	Limit    time.Duration // time limit of each step; a step that reaches it handles fewer files
	Clients  int           // clients to connect at once, to measure the memory per connection
	Daemon   string        // path of rfsd
	Dir      string        // directory for the stores
	Progress io.Writer     // gets a line for each step
}

// Growth holds the measurements of a cluster at one size.
type Growth struct {
	Names  int64 `json:"names"`  // empty files
	Files  int64 `json:"files"`  // files of 4 KiB
	Shards int64 `json:"shards"` // shards of the 4 KiB files, on all targets
	Create Work  `json:"create"`
	Stat   Work  `json:"stat"`
	Put    Work  `json:"put"`
	Get    Work  `json:"get"`
	// WarmStat and WarmGet repeat Stat and Get on a new sample, after random lookups have filled the replica's cache.
	WarmStat Work `json:"warm_stat"`
	WarmGet  Work `json:"warm_get"`
	// Memory that the daemons use beyond that of the empty cluster, in bytes.
	Meta    int64 `json:"meta_bytes"`    // the metadata replica
	Storage int64 `json:"storage_bytes"` // all storage daemons
	// Memory that one more client costs, in bytes.
	MetaConn    int64 `json:"meta_bytes_a_connection"`
	StorageConn int64 `json:"storage_bytes_a_connection"` // of each storage daemon
	// Restart is the time from the restart of all daemons until a file is read.
	Restart time.Duration `json:"restart_ns"`
}

const (
	growthTargets = 6 // a slot's width, so that each storage daemon has a shard of every stripe
	growthWorkers = 32
	growthCopies  = 3      // a small file of ec:4+2 has a data shard and two overlays
	growthSample  = 20_000 // files that a step of stat or get reads
	// The warm-up of the replica's cache makes one lookup for every growthWarmUp files.
	growthWarmUp = 20
)

// A growthCluster is the cluster that Measure fills, with its client. The first daemon has the metadata, and each of
// the others has one target.
type growthCluster struct {
	o       GrowthOptions
	cluster *harness.Cluster
	names   int
	files   int
	harness.Client
}

// Measure grows one cluster to each size in turn.
func (o GrowthOptions) Measure(ctx context.Context) (out []Growth, err error) {
	if len(o.Sizes) == 0 {
		return nil, cli.Usage("--sizes: want at least one number of files")
	}
	if o.Clients < 0 || slices.ContainsFunc(o.Sizes, negative) {
		return nil, cli.Usage("--clients and --sizes cannot be negative")
	}
	work, err := harness.NewWorkdir(o.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, work.Close()) }()
	g := &growthCluster{o: o}
	if err := g.start(ctx, work); err != nil {
		return nil, err
	}
	meta, storage, err := g.memory()
	if err != nil {
		return nil, err
	}
	for _, n := range o.Sizes {
		r, err := g.grow(ctx, n)
		if err != nil {
			return out, err
		}
		r.Meta, r.Storage = r.Meta-meta, r.Storage-storage
		fmt.Fprintf(o.Progress, "%d names, %d files: restart in %v\n", r.Names, r.Files, r.Restart.Round(time.Millisecond))
		out = append(out, r)
	}
	return out, nil
}

// start starts the cluster and connects its client.
func (g *growthCluster) start(ctx context.Context, work *harness.Workdir) (err error) {
	g.cluster, err = harness.StartCluster(ctx, work.Dir, harness.ClusterOptions{Daemons: &harness.Daemons{
		Program: g.o.Daemon, Targets: append([]int{0}, slices.Repeat([]int{1}, growthTargets)...), Capacity: g.capacity(), Slots: 64,
		Transport: "arena = '64MiB'\nwindow = '16MiB'",
	}})
	if err != nil {
		return err
	}
	work.OnClose(g.cluster.Close)
	work.OnClose(g.disconnect)
	return g.connect(ctx)
}

// capacity returns the size of a target in bytes: 1 GiB, and 10 KiB for each file that is not empty. It must not be
// far above the free space of the disk, or the target counts as nearly full and clients make no packs.
func (g *growthCluster) capacity() int64 {
	return 1<<30 + int64(slices.Max(append([]int{0}, g.o.Sizes...)))<<10
}

func (g *growthCluster) client(memory int64) (*node.Cluster, error) {
	cfg := g.cluster.Config
	cfg.Transport.Arena, cfg.Transport.ArenaGrows = config.Size{Bytes: memory}, false
	return node.Connect(cfg, slog.New(slog.DiscardHandler))
}

func (g *growthCluster) connect(ctx context.Context) (err error) {
	if g.Conn, err = g.client(128 << 20); err == nil {
		g.FS, err = g.Conn.Files(ctx)
	}
	return err
}

func (g *growthCluster) disconnect() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return g.Disconnect(ctx)
}

// memory returns the resident bytes of the metadata daemon, and of all storage daemons.
func (g *growthCluster) memory() (meta, storage int64, err error) {
	for i, pid := range g.cluster.Pids() {
		f, err := harness.FootprintOf(pid)
		if err != nil {
			return 0, 0, err
		}
		if i == 0 {
			meta = f.Memory
		} else {
			storage += f.Memory
		}
	}
	return meta, storage, nil
}

// grow fills the cluster to n files, and measures it. A tenth of the files contain data, and the rest are empty.
func (g *growthCluster) grow(ctx context.Context, n int) (r Growth, err error) {
	firstName, firstFile := g.names, g.files
	stat := func(int) error {
		_, err := g.FS.Lookup(ctx, rfs.RootInode, fmt.Sprint("n", rand.IntN(max(g.names, 1))))
		return err
	}
	get := func(int) error { return g.get(ctx, rand.IntN(max(g.files, 1))) }
	steps := []struct {
		what string
		n    int
		work *Work
		do   func(i int) error
	}{
		{"create", n - n/10 - firstName, &r.Create, func(i int) error {
			_, err := g.FS.Mknod(ctx, rfs.RootInode, fmt.Sprint("n", firstName+i), attr.MknodSpec{Mode: attr.TypeFile | 0o644})
			return err
		}},
		{"stat", min(n, growthSample), &r.Stat, stat},
		{"put", n/10 - firstFile, &r.Put, func(i int) error { return g.put(ctx, firstFile+i) }},
		{"get", min(n/10, growthSample), &r.Get, get},
		{"warm-up", n / growthWarmUp, new(Work), stat},
		{"stat", min(n, growthSample), &r.WarmStat, stat},
		{"get", min(n/10, growthSample), &r.WarmGet, get},
	}
	for _, s := range steps {
		if err = g.FS.Close(ctx); err == nil { // each step has a new client, which has cached nothing
			g.FS, err = g.Conn.Files(ctx)
		}
		if err != nil {
			return r, err
		}
		if *s.work, err = g.runWorkers(ctx, s.n, s.do); err != nil {
			return r, fmt.Errorf("%s: %w", s.what, err)
		}
		g.names, g.files = firstName+int(r.Create.Ops), firstFile+int(r.Put.Ops)
		fmt.Fprintf(g.o.Progress, "%-7s %8d in %6.1f s\n", s.what, s.work.Ops, s.work.Time.Seconds())
	}
	r.Names, r.Files, r.Shards = int64(g.names), int64(g.files), int64(g.files*growthCopies)
	if r.Meta, r.Storage, err = g.memory(); err != nil {
		return r, err
	}
	if err := g.measureConnections(ctx, &r); err != nil {
		return r, err
	}
	r.Restart, err = g.restart(ctx)
	return r, err
}

// runWorkers calls do for 0 to n-1 from growthWorkers goroutines. It hands out the numbers in order, and stops at the
// time limit.
func (g *growthCluster) runWorkers(ctx context.Context, n int, do func(i int) error) (Work, error) {
	var next, done atomic.Int64
	began := time.Now()
	e, ctx := errgroup.WithContext(ctx)
	for range growthWorkers {
		e.Go(func() error {
			for time.Since(began) < g.o.Limit && ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := do(i); err != nil {
					return err
				}
				done.Add(1)
			}
			return context.Cause(ctx)
		})
	}
	err := e.Wait()
	return Work{Ops: done.Load(), Time: time.Since(began)}, err
}

func (g *growthCluster) put(ctx context.Context, i int) error {
	f, err := g.FS.CreatePath(ctx, fmt.Sprint("/f", i), attr.CreateSpec{Mode: 0o644, Excl: true}, client.OpenWrite)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(ctx, bytes.Repeat([]byte{byte(i)}, rfs.BlockSize), 0)
	return errors.Join(err, f.Close(ctx))
}

func (g *growthCluster) get(ctx context.Context, i int) error {
	f, err := g.FS.OpenPath(ctx, fmt.Sprint("/f", i), client.OpenRead)
	if err != nil {
		return err
	}
	p := make([]byte, rfs.BlockSize)
	if _, err = f.ReadAt(ctx, p, 0); err == nil && p[rfs.BlockSize-1] != byte(i) {
		err = fmt.Errorf("/f%d: %w", i, ErrMismatch)
	}
	return errors.Join(err, f.Close(ctx))
}

// measureConnections connects more clients to all daemons and measures the memory that they cost.
func (g *growthCluster) measureConnections(ctx context.Context, r *Growth) (failed error) {
	for range g.o.Clients {
		c, err := g.client(32 << 20)
		if err != nil {
			return err
		}
		defer func() { failed = errors.Join(failed, c.Close()) }()
		fs, err := c.Files(ctx)
		if err != nil {
			return err
		}
		defer func() { failed = errors.Join(failed, fs.Close(ctx)) }()
		m := fs.Map()
		for i := range m.Nodes {
			if carrier, why := c.Probe(ctx, m.Nodes[i].Addr); carrier == "" {
				return errors.New(why)
			}
		}
	}
	meta, storage, err := g.memory()
	if n := int64(g.o.Clients); n > 0 {
		r.MetaConn, r.StorageConn = (meta-r.Meta)/n, (storage-r.Storage)/n/growthTargets
	}
	return err
}

// restart stops all daemons cleanly and starts them again. It returns the time from the start until a file is read.
func (g *growthCluster) restart(ctx context.Context) (time.Duration, error) {
	if err := g.disconnect(); err != nil {
		return 0, err
	}
	began, err := g.cluster.Restart()
	if err != nil {
		return 0, err
	}
	if err = g.connect(ctx); err == nil {
		err = g.get(ctx, 0)
	}
	return time.Since(began), err
}

// GrowthTable prints a row for each size.
func GrowthTable(w io.Writer, list []Growth) {
	t := harness.NewTable(w, "empty files", "4 KiB files", "creates a second", "stats a second", "puts a second", "gets a second",
		"stats when warm", "gets when warm", "bytes for an inode", "bytes for a shard",
		"KiB for a client, metadata", "KiB for a client, storage", "restart time")
	rate := func(w Work) string { return fmt.Sprintf("%.0f", float64(w.Ops)/max(w.Time.Seconds(), 1e-9)) }
	for _, g := range list {
		t.Add(g.Names, g.Files, rate(g.Create), rate(g.Stat), rate(g.Put), rate(g.Get), rate(g.WarmStat), rate(g.WarmGet),
			g.Meta/max(g.Names+g.Files, 1), g.Storage/max(g.Shards, 1), g.MetaConn>>10, g.StorageConn>>10, g.Restart.Round(time.Millisecond))
	}
	t.Print("Memory is the resident memory beyond that of the empty cluster. It includes the stores' caches, which are bounded.")
}
