package control

import (
	"errors"

	"rfs/internal/diskcache"
)

// ErrNoCache is the error of a mount without a cache.
var ErrNoCache = errors.New("the mount has no cache: mount it with -o cache_dir=DIR,cache_size=SIZE")

// WarmStep is the most bytes that one request warms.
const WarmStep = 256 << 20

// WarmArgs is the range of a file that is to be read into the cache.
type WarmArgs struct{ Off, Len int64 }

// Cache returns the status of the cache of the handle's mount.
func (h *Handle) Cache() (diskcache.Status, error) {
	return statusOf(CacheStatusRequest.ask(h, struct{}{}))
}

// DropCache empties the cache of the handle's mount, and returns its previous status.
func (h *Handle) DropCache() (diskcache.Status, error) {
	return statusOf(CacheDropRequest.ask(h, struct{}{}))
}

func statusOf(s *diskcache.Status, err error) (diskcache.Status, error) {
	if err == nil && s == nil {
		err = ErrNoCache
	}
	if err != nil {
		return diskcache.Status{}, err
	}
	return *s, nil
}

// Warm reads up to WarmStep bytes of a file on the handle's mount into the cache, and returns how many of them the
// cache has afterwards. It may be called from any goroutine.
func (h *Handle) Warm(path string, off, n int64) (kept int64, err error) {
	file, err := h.openOnMount(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	return CacheWarmRequest.ask(file, WarmArgs{off, n})
}
