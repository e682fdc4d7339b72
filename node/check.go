package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"rfs"
	"rfs/internal/config"
	"rfs/placement"
)

// CheckArena asks the cluster for its pools, and returns an error for each pool that transport.arena is too small
// for. Operations that need the memory of a whole stripe would wait for ever there. daemon says whether the arena is
// a server's or a client's. CheckArena returns ErrUnavailable if the cluster does not answer before ctx ends.
func CheckArena(ctx context.Context, cfg config.Client, daemon bool) error {
	size := cfg.Transport.Arena
	cfg.Transport.Mode, cfg.Transport.Streams = config.ModeTCP, 1
	c, err := Connect(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer c.Close()
	m, err := c.Meta.RefreshMap(ctx)
	if err != nil {
		return fmt.Errorf("could not ask the cluster for its pools: %w", err)
	}
	var errs []error
	for _, p := range m.Pools {
		if need := leastArena(&p, daemon); size.Bytes < need {
			errs = append(errs, fmt.Errorf("transport.arena is %v: the pool %s (%v) needs at least %v", size, p.Name, p.Scheme, config.Size{Bytes: need}))
		}
	}
	return errors.Join(errs...)
}

// leastArena returns the smallest arena for the pool, rounded up to MiB.
func leastArena(p *placement.Pool, daemon bool) int64 {
	unit := int64(rfs.BlockSize) // the arena hands out powers of two
	for unit < int64(p.Unit) {
		unit *= 2
	}
	k, m := int64(p.Scheme.K), int64(p.Scheme.M)
	need := max(k+1, m) * unit * 8 * 4 / 3 // a client rebuilds a shard in an eighth of three quarters (client.Config.Memory)
	if daemon {
		need = 2 * (k + m + 1) * unit * 4 // a server folds two stripes at a time in a quarter
	}
	return (need + 1<<20 - 1) >> 20 << 20
}
