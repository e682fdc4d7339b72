package node

import (
	"errors"
	"log/slog"
	"os"

	"rfs/internal/config"
)

// MakePrivate denies other users access to meta.dir, because it holds the names of all users' files. This matters only
// for a directory that existed before: the daemon creates new ones as private.
func MakePrivate(cfg config.Daemon, log *slog.Logger) {
	if cfg.Has(config.RoleMeta) {
		makePrivate(cfg.Meta.Dir, log)
	}
}

// makePrivate sets a directory's mode to 0700 if other users have access to it.
func makePrivate(dir string, log *slog.Logger) {
	info, err := os.Stat(dir)
	if err == nil && info.Mode().Perm()&0o077 != 0 {
		if err = os.Chmod(dir, 0o700); err == nil {
			log.Info("closed a directory that other users could read", "dir", dir, "mode", info.Mode().Perm())
		}
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		log.Warn("other users may be able to read the directory", "dir", dir, "err", err)
	}
}
