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

// storeCaches are the caches of a daemon's targets. Half of the role's memory is for the blocks of their indexes, and
// half for decoded records.
type storeCaches struct {
	index   *pebble.Cache // nil selects chunkstore's process-wide cache
	records int64         // bytes for each target
}

func newStoreCaches(cfg *config.Daemon) storeCaches {
	half := cacheOfRole(cfg) / 2
	c := storeCaches{records: half / int64(max(1, len(cfg.Storage.Targets)))}
	if half > 64<<20 {
		c.index = pebble.NewCache(half)
	}
	return c
}

func (c storeCaches) set(o *chunkstore.Options) { o.IndexCache, o.RecordCache = c.index, c.records }

func (c storeCaches) close() {
	if c.index != nil {
		c.index.Unref()
	}
}
