package node

import (
	"cmp"

	"github.com/cockroachdb/pebble/v2"

	"rfs/chunkstore"
	"rfs/internal/config"
	"rfs/internal/host"
)

// maxCache bounds the default of node.cache.
const maxCache = 16 << 30

// cacheOfRole returns each role's equal share of node.cache, in bytes.
func cacheOfRole(cfg *config.Daemon) int64 {
	return cmp.Or(cfg.Node.Cache.Bytes, min(host.Memory()/32, maxCache)) / int64(max(1, len(cfg.Node.Roles)))
}

// indexShare is the ratio of a target's capacity to the memory that holds its whole index, if its files are large:
// 64 MB for each TB.
const indexShare = 1e12 / 64e6

// storeCaches are the caches of a daemon's targets. Half of the role's memory is for the blocks of their indexes, and
// half for decoded records. Unless node.cache is set, a target whose index outgrows its share gets a larger cache of
// its own, so that a read need not wait for the index first.
type storeCaches struct {
	index  *pebble.Cache // nil selects chunkstore's process-wide cache
	share  int64         // of either half, in bytes for each target
	maxOwn int64         // the largest cache of a single target, in bytes
}

func newStoreCaches(cfg *config.Daemon) storeCaches {
	half, targets := cacheOfRole(cfg)/2, int64(max(1, len(cfg.Storage.Targets)))
	c := storeCaches{share: half / targets}
	if half > 64<<20 {
		c.index = pebble.NewCache(half)
	}
	if cfg.Node.Cache.Bytes == 0 {
		c.maxOwn = host.Memory() / 8 / targets
	}
	return c
}

// set gives o the caches for a target of this capacity. The caller calls release when it has tried to open the store.
func (c storeCaches) set(o *chunkstore.Options, capacity int64) (release func()) {
	o.IndexCache, o.RecordCache = c.index, c.share
	if own := min(capacity/indexShare, c.maxOwn); own > c.share {
		o.IndexCache = pebble.NewCache(own)
		return o.IndexCache.Unref
	}
	return func() {}
}

func (c storeCaches) close() {
	if c.index != nil {
		c.index.Unref()
	}
}
