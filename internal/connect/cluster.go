package connect

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/carrier"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/arena"
)

// A Cluster is a client's connection to a cluster.
type Cluster struct {
	*Network
	Config   config.Client
	Identity config.Identity
	Meta     *session.Client

	frames frameInfo
	log    *slog.Logger
	stop   context.CancelFunc // ends watchKeys and trim; nil if they do not run
	wg     sync.WaitGroup
}

// frameInfo holds the session and the map epoch that each frame of a process carries.
type frameInfo struct {
	session atomic.Uint32
	meta    atomic.Pointer[session.Client]
}

func (s *frameInfo) Session() rfs.SessionID { return rfs.SessionID(s.session.Load()) }

func (s *frameInfo) MapEpoch() rfs.Epoch {
	if c := s.meta.Load(); c != nil {
		if m := c.CachedMap(); m != nil {
			return m.Epoch
		}
	}
	return 0
}

// Open prepares a connection to the cluster of the configuration. It does not wait for the cluster; the first call
// does.
func Open(cfg config.Client, log *slog.Logger) (*Cluster, error) {
	files := NewKeyFiles(config.ReadKey, cfg.KeyFile, cfg.Transport)
	id, err := config.ReadKey(cfg.KeyFile)
	if err != nil {
		return nil, err
	}
	c, err := OpenAs(cfg, id, log)
	if err == nil {
		c.keyFiles.Store(files)
		ctx, stop := context.WithCancel(context.Background())
		c.stop = stop
		c.wg.Go(func() { c.watchKeys(ctx, log) })
		c.wg.Go(func() { c.trim(ctx) })
	}
	return c, err
}

// OpenAs is Open with keys that the caller supplies. It neither watches key files nor trims the arena.
func OpenAs(cfg config.Client, id config.Identity, log *slog.Logger) (*Cluster, error) {
	return OpenIn(nil, cfg, id, log)
}

// OpenIn is OpenAs for one of many clients in a process, which share an arena. Close leaves that open. With nil the
// client has an arena of its own.
func OpenIn(shared *arena.Arena, cfg config.Client, id config.Identity, log *slog.Logger) (*Cluster, error) {
	c := &Cluster{Config: cfg, Identity: id, log: log}
	n, err := openNetwork(cfg.Transport, id, "client "+hostname(), log, &c.frames, shared)
	if err != nil {
		return nil, err
	}
	c.Network = n
	mc := session.Config{Cluster: id.ID, Replicas: ParseAddrs(cfg.Meta), Transport: c.observed(), Arena: c.Arena, Logger: log, SyncNames: cfg.DirSync}
	if cfg.Soft {
		mc.Timeout = cfg.Timeout.Duration
	}
	if c.Meta, err = session.NewClient(mc); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	c.frames.meta.Store(c.Meta)
	return c, nil
}

// observed returns a transport that records metrics for its calls. Once the client has a session, refused connections
// are retried, because the client may receive a new key soon.
func (c *Cluster) observed() transport.Transport {
	var warnedAt atomic.Int64 // in minutes
	return &observedTransport{c.Transport, func(refusal error) bool {
		waits := c.frames.Session() != 0
		if now := time.Now().Unix() / 60; waits && c.log != nil && warnedAt.Swap(now) != now {
			c.log.Warn("a server refuses this client, which tries again", "err", refusal)
		}
		return waits
	}}
}

// Files opens a session and returns a client of the cluster's files.
func (c *Cluster) Files(ctx context.Context) (*client.FS, error) { return c.files(ctx, c.Meta) }

// JobFiles is Files for a client that uses only one job's space. All its activity is attributed to the job.
func (c *Cluster) JobFiles(ctx context.Context, job string) (*client.FS, attr.JobSpace, error) {
	m := &jobMeta{Client: c.Meta, job: job}
	fs, err := c.files(ctx, m)
	return fs, m.space, err
}

// jobMeta is the metadata service for the client of a job.
type jobMeta struct {
	*session.Client
	job   string
	space attr.JobSpace
}

func (m *jobMeta) OpenSession(ctx context.Context, name string, ev attr.Events) (rfs.SessionID, error) {
	id, space, err := m.OpenJobSession(ctx, name, m.job, ev)
	switch {
	case err != nil:
	case m.space.Inode == 0:
		m.space = space
	case m.space.Inode != space.Inode: // the session was renewed, and the job's name now refers to a newer space
		return 0, errors.Join(fmt.Errorf("the space of job %s has ended: %w", m.job, rfs.ErrNotFound), m.CloseSession(ctx))
	}
	return id, err
}

func (c *Cluster) files(ctx context.Context, meta client.Meta) (*client.FS, error) {
	cfg := client.Config{
		Meta: meta, Transport: c.observed(), Arena: c.Arena,
		Memory: c.Config.Transport.Arena.Bytes * 3 / 4, StreamMemory: c.streamMemory, Logger: c.log,
	}
	if c.Config.Soft {
		cfg.Soft = c.Config.Timeout.Duration
	}
	fs, err := client.New(ctx, cfg)
	if err == nil {
		c.frames.session.Store(uint32(fs.Session()))
	}
	return fs, err
}

// Probe dials a node. It returns the carrier of the link ("tcp", "unix" or "rdma") and the reason for it, or an empty
// carrier and the reason why there is no link.
func (c *Cluster) Probe(ctx context.Context, addr placement.Addr) (by, reason string) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	conn, err := c.Transport.Dial(ctx, addr)
	if err != nil {
		return "", err.Error()
	}
	defer conn.Close()
	by = carrier.Of(conn)
	if reason = c.reason(conn, by); by == "tcp" && addr.HostID != "" && addr.HostID == host.ID() {
		reason = "same host, but its Unix socket cannot be used; " + reason
	}
	return by, reason
}

// Close ends the connections. Close the client that Files returned first.
func (c *Cluster) Close() error {
	if c.stop != nil {
		c.stop()
		c.wg.Wait()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return errors.Join(c.Meta.Close(ctx), c.Network.Close())
}

// ParseAddrs is ParseAddr for a list, such as the metadata replicas of a configuration.
func ParseAddrs(list []string) []transport.Addr {
	var out []transport.Addr
	for _, s := range list {
		out = append(out, ParseAddr(s))
	}
	return out
}

// ParseAddr reads "host:port" or "unix:/path".
func ParseAddr(s string) transport.Addr {
	network, address := config.SplitAddress(s)
	return transport.Addr{Network: network, Address: address}
}

func hostname() string {
	h, err := os.Hostname()
	if err != nil {
		return "localhost"
	}
	h, _, _ = strings.Cut(h, ".")
	return h
}
