package node

import (
	"rfs/internal/config"
	"rfs/internal/connect"
)

// WatchKeys reloads the keys and certificates whenever their files change, until the daemon stops.
func (d *Daemon) WatchKeys() {
	d.wg.Go(func() { d.network.WatchKeys(d.ctx, d.log) })
}

// Reload immediately rereads the key and certificate files that cfg names. If that fails, the old ones stay in use.
func (d *Daemon) Reload(cfg config.Daemon) error { return d.network.ReloadKeys(keyFilesOf(&cfg)) }

func keyFilesOf(cfg *config.Daemon) *connect.KeyFiles {
	return connect.NewKeyFiles(config.ReadMemberKey, cfg.Cluster.KeyFile, cfg.Transport)
}
