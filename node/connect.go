package node

import (
	"context"
	"log/slog"

	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/transport"
	"rfs/verbs"
	"rfs/verbs/discover"
)

// This file re-exports the client-side API of package internal/connect.

// A Cluster is a client's connection to a cluster. Its method Files opens a session and returns a file system client,
// its field Meta is the metadata client, and Close ends the connection.
type Cluster = connect.Cluster

// A Network holds a process's memory for payload (Arena) and the transport that moves it (Transport).
type Network = connect.Network

// A TargetScrub is a target's report on its scrub, as Cluster.Scrubs returns it.
type TargetScrub = connect.TargetScrub

// Connect prepares a connection to the cluster of the configuration. It does not wait for the cluster; the first
// call does.
func Connect(cfg config.Client, log *slog.Logger) (*Cluster, error) { return connect.Open(cfg, log) }

// Reach asks all metadata replicas of the configuration at once, and returns nil if one of them knows a leader.
// Otherwise the error has a line for each replica, with its address and the reason.
func Reach(ctx context.Context, cfg config.Client) error { return connect.Reach(ctx, cfg) }

// OpenNetwork sets up a process's arena and transport. name identifies the process to its peers.
func OpenNetwork(cfg config.Transport, id config.Identity, name string, log *slog.Logger) (*Network, error) {
	return connect.OpenNetwork(cfg, id, name, log)
}

// ParseAddr reads "host:port" or "unix:/path".
func ParseAddr(s string) transport.Addr { return connect.ParseAddr(s) }

// Transports describes the transports that this process can use, for logs and reports.
func Transports() string { return connect.Transports() }

// Devices returns a provider of the RDMA devices that a process with this configuration could use.
func Devices(cfg *config.Transport) (verbs.Provider, error) { return connect.Devices(cfg) }

// Paths returns the port and the GID by which each rail of a process with this configuration reaches a peer.
func Paths(cfg *config.Transport, r discover.Route, ports []discover.Port) (paths []discover.Path, err error) {
	return connect.Paths(cfg, r, ports)
}
