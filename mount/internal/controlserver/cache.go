package controlserver

import (
	"context"
	"os"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/permit"
)

// A Cache is a mount's cache on the node's disk.
type Cache interface {
	Status() diskcache.Status
	Drop(ctx context.Context) error
	// Warm reads n bytes of a file, starting at off, into the cache. It returns how many of them are cached
	// afterwards.
	Warm(ctx context.Context, ino rfs.InodeID, off, n int64) (int64, error)
}

// SetCache gives the server the mount's cache. Call it before the first request.
func (s *Server) SetCache(c Cache) { s.cache = c }

// cacheStatus needs no permission. It returns nil without a cache.
func (c *call) cacheStatus(struct{}) (*diskcache.Status, error) {
	if c.cache == nil {
		return nil, nil
	}
	return new(c.cache.Status()), nil
}

// dropCache empties the cache, and returns its previous status. Only root and the user who runs the mount may do that,
// because the cache serves all users.
func (c *call) dropCache(struct{}) (*diskcache.Status, error) {
	if c.cache == nil {
		return nil, nil
	}
	if c.caller == nil || c.caller.UID != 0 && int(c.caller.UID) != os.Geteuid() {
		return nil, unix.EPERM
	}
	return new(c.cache.Status()), c.cache.Drop(c.ctx)
}

// warm reads a range of the subject into the cache, if the caller may read the file.
func (c *call) warm(args control.WarmArgs) (int64, error) {
	if c.cache == nil || !c.subject.IsRegular() || args.Off < 0 || args.Len < 0 || args.Len > control.WarmStep || args.Off+args.Len < 0 {
		return 0, rfs.ErrInvalid
	}
	if err := c.may(&c.subject, permit.Read); err != nil {
		return 0, err
	}
	release, err := c.acquireBulk()
	if err != nil {
		return 0, err
	}
	defer release()
	return c.cache.Warm(c.ctx, c.subject.Inode, args.Off, args.Len)
}
