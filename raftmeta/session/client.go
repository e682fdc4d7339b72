package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session/internal/activity"
	"rfs/raftmeta/session/internal/homelocks"
	"rfs/raftmeta/session/internal/limits"
	"rfs/raftmeta/session/internal/snapcache"
	"rfs/transport"
)

// Config is what a Client needs.
type Config struct {
	// Replicas are the addresses of the metadata service. One reachable replica is enough to find the leader.
	Replicas []transport.Addr
	// Cluster, if set, is the only cluster that may answer.
	Cluster   rfs.UUID
	Transport transport.Transport
	// Arena has the memory for long messages and answers.
	Arena  metapb.Arena
	Logger *slog.Logger // default: none
	// Timeout is how long a call waits for any replica to answer before it fails with rfs.ErrUnavailable (a "soft"
	// mount). With the default of 0, it waits until its context ends (a "hard" mount).
	Timeout time.Duration
	// SyncNames makes each namespace change reach the service before the call returns, rather than soon after.
	SyncNames bool
	// Names is how many names of delegated directories the client caches, at about 400 bytes each. 0 means 131 072.
	Names int
}

func (c *Config) validate() error {
	var errs []error
	if len(c.Replicas) == 0 {
		errs = append(errs, errors.New("no address of a metadata replica: name at least one"))
	}
	if c.Transport == nil {
		errs = append(errs, errors.New("no transport"))
	}
	if c.Arena == nil {
		errs = append(errs, errors.New("no arena"))
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("a timeout of %v: want 0 (wait for ever) or more", c.Timeout))
	}
	if c.Names < 0 {
		errs = append(errs, fmt.Errorf("%d names: want 0 (the default) or more", c.Names))
	}
	if len(errs) > 0 {
		return fmt.Errorf("metadata client: %w", errors.Join(errs...))
	}
	return nil
}

// A Client talks to the metadata service. It finds the leader and follows it through elections. It retries a command
// with the same (nonce, seq) until it is answered, so each command is applied once. Its methods may be called from any
// goroutine.
//
// Errors wrap those of package rfs. While there is no leader, a call blocks until its context ends or Config.Timeout
// passes. It then returns rfs.ErrUnavailable, together with each replica's response and the context's error.
type Client struct {
	cfg           Config
	log           *slog.Logger
	service       *remote.Service
	names         *dircache.Cache
	backlog       *dircache.Backlog
	home          *homelocks.Table
	counted       activity.Reports
	limits        limits.Table
	snapshotCache snapcache.Cache
	trace         *trace.Client
	groups        *groups
	number        uint32        // of the Raft group
	silent        atomic.Bool   // watches pass the group over (askPart)
	certain       atomic.Uint32 // the forfeits up to this epoch have left no file of the group in doubt
	ends          ends

	sess atomic.Pointer[session] // the most recently opened session; nil after CloseSession
}

// NewClient returns a client of the metadata service. It does not wait for a connection.
func NewClient(cfg Config) (*Client, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)), trace: trace.NewClient()}
	c.groups = newGroups(c)
	c.connect(remote.Config{Replicas: cfg.Replicas})
	return c, nil
}

// connect makes the parts that each Raft group needs. to says which group.
func (c *Client) connect(to remote.Config) {
	cfg := &c.cfg
	c.ends = newEnds()
	to.Transport, to.Arena, to.Log, to.Timeout = cfg.Transport, cfg.Arena, c.log, cfg.Timeout
	c.service = remote.New(to)
	c.names, c.backlog = dircache.New(c.service, dircache.Config{
		Log: c.log, SyncNames: cfg.SyncNames, Names: cfg.Names, Trace: c.trace, Delays: &c.groups.delays, IsBorder: c.isBorder,
	})
	c.home = homelocks.New(c.service, c.names, c.backlog)
}

// Close ends the session, if there is one, and the connections. Calls under way fail.
func (c *Client) Close(ctx context.Context) error {
	err := c.CloseSession(ctx)
	c.groups.close()
	return err
}

// Map returns a cluster map of epoch min or newer. If the cached one is older, it asks the service, and waits until
// there is one.
func (c *Client) Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error) {
	return c.service.Map(ctx, min)
}

// RefreshMap asks for the newest map, whatever is cached.
func (c *Client) RefreshMap(ctx context.Context) (*placement.Map, error) {
	return c.service.RefreshMap(ctx)
}

// CachedMap returns the newest map that the client has, or nil.
func (c *Client) CachedMap() *placement.Map { return c.service.CachedMap() }

func (c *Client) clusterBytes() []byte {
	if c.cfg.Cluster.IsZero() {
		return nil
	}
	return c.cfg.Cluster[:]
}
