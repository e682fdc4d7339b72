package connect

import (
	"context"
	"log/slog"

	"rfs/internal/config"
	"rfs/raftmeta/session"
	"rfs/rdma"
	"rfs/transport"
)

// A DaemonNetwork is a Network with the further methods that a daemon needs. They are not public API.
type DaemonNetwork struct {
	*Network
	frames frameInfo
}

// OpenDaemonNetwork returns the network of the daemon with this name.
func OpenDaemonNetwork(cfg config.Transport, id config.Identity, name string, log *slog.Logger) (_ *DaemonNetwork, err error) {
	n := new(DaemonNetwork)
	if n.Network, err = openNetwork(cfg, id, name, log, &n.frames, nil); err != nil {
		return nil, err
	}
	return n, nil
}

// SendEpochOf makes each outgoing frame carry the epoch of the cluster map that meta has cached.
func (n *DaemonNetwork) SendEpochOf(meta *session.Client) { n.frames.meta.Store(meta) }

// Observed returns a transport whose calls are counted and timed in the metrics.
func (n *DaemonNetwork) Observed() transport.Transport { return observed(n.Transport) }

// Fabric returns the RDMA fabric that provides queue pairs for links, or nil and the reason why RDMA is unavailable.
func (n *DaemonNetwork) Fabric() (*rdma.Fabric, error) { return n.fabric, n.why }

// SetKeyFiles names the files from which the network's keys and certificates were read.
func (n *DaemonNetwork) SetKeyFiles(files *KeyFiles) { n.keyFiles.Store(files) }

// WatchKeys reads the key files again whenever they have changed, until ctx ends.
func (n *DaemonNetwork) WatchKeys(ctx context.Context, log *slog.Logger) { n.watchKeys(ctx, log) }

// ReloadKeys reads files now, and watches them from then on. After an error the old keys and files stay in use.
func (n *DaemonNetwork) ReloadKeys(files *KeyFiles) error {
	n.reloading.Lock()
	defer n.reloading.Unlock()
	err := n.reload(files)
	if err == nil {
		n.keyFiles.Store(files)
	}
	return err
}
