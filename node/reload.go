package node

import (
	"rfs/internal/config"
	"rfs/internal/connect"
)

// WatchKeys starts to use new keys and certificates soon after their files have changed, until the daemon stops.
func (d *Daemon) WatchKeys() {
	d.wg.Go(func() { d.network.WatchKeys(d.ctx, d.log) })
}

// Reload reads the keys and certificates that cfg names at once. After an error the old ones stay valid.
func (d *Daemon) Reload(cfg config.Daemon) error { return d.network.ReloadKeys(keyFilesOf(&cfg)) }

func keyFilesOf(cfg *config.Daemon) *connect.KeyFiles {
	return connect.NewKeyFiles(config.ReadMemberKey, cfg.Cluster.KeyFile, cfg.Transport)
}
