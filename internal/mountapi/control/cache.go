package control

import (
	"cmp"
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/diskcache"
	"rfs/internal/tree/permit"
)

// A Cache is a mount's cache on the node's disk.
type Cache interface {
	Status() diskcache.Status
	Drop(ctx context.Context) error
	// Warm reads n bytes from off of a file into the cache, and returns how many of them the cache has afterwards.
	Warm(ctx context.Context, ino rfs.InodeID, off, n int64) (int64, error)
}

// SetCache gives the door the mount's cache, before the first request.
func (d *Door) SetCache(c Cache) { d.cache = c }

// ErrNoCache is the error of a mount without a cache.
var ErrNoCache = errors.New("the mount has no cache: mount it with -o cache_dir=DIR,cache_size=SIZE")

// WarmStep is the most bytes that one request warms.
const WarmStep = 256 << 20

var (
	cacheStatus = define("cache", (*visit).cacheStatus)
	cacheDrop   = define("cache drop", (*visit).dropCache)
	cacheWarm   = define("cache warm", (*visit).warm)
)

type warmArgs struct{ Off, Len int64 }

// cacheStatus answers anybody. It returns nil without a cache.
func (v *visit) cacheStatus(struct{}) (*diskcache.Status, error) {
	if v.cache == nil {
		return nil, nil
	}
	return new(v.cache.Status()), nil
}

// dropCache is for root and the user of the mount, since the cache serves all users. It returns the status before.
func (v *visit) dropCache(struct{}) (*diskcache.Status, error) {
	if v.cache == nil {
		return nil, nil
	}
	if v.caller == nil || v.caller.UID != 0 && int(v.caller.UID) != os.Geteuid() {
		return nil, unix.EPERM
	}
	return new(v.cache.Status()), v.cache.Drop(v.ctx)
}

// warm is for those who may read the file.
func (v *visit) warm(args warmArgs) (int64, error) {
	if v.cache == nil || !v.at.IsRegular() || args.Off < 0 || args.Len < 0 || args.Len > WarmStep || args.Off+args.Len < 0 {
		return 0, rfs.ErrInvalid
	}
	if err := v.may(&v.at, permit.Read); err != nil {
		return 0, err
	}
	leave, err := v.enterBulk()
	if err != nil {
		return 0, err
	}
	defer leave()
	return v.cache.Warm(v.ctx, v.at.Inode, args.Off, args.Len)
}

// Cache returns the status of the cache of the place's mount.
func (p *Handle) Cache() (diskcache.Status, error) { return statusOf(cacheStatus.ask(p, struct{}{})) }

// DropCache empties the cache of the place's mount, and returns its status before.
func (p *Handle) DropCache() (diskcache.Status, error) { return statusOf(cacheDrop.ask(p, struct{}{})) }

func statusOf(s *diskcache.Status, err error) (diskcache.Status, error) {
	if err == nil && s == nil {
		err = ErrNoCache
	}
	if err != nil {
		return diskcache.Status{}, err
	}
	return *s, nil
}

// Warm is Cache.Warm for a file on the place's mount, and up to WarmStep bytes. It may be called from any goroutine.
func (p *Handle) Warm(path string, off, n int64) (kept int64, err error) {
	file, err := p.beside(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	return cacheWarm.ask(file, warmArgs{off, n})
}

// beside opens a file or directory that the same mount serves, also through another bind mount.
func (p *Handle) beside(path string) (_ *Handle, err error) {
	file := &Handle{Path: path, client: p.client}
	if file.fd, err = open(unix.AT_FDCWD, path, unix.O_NOFOLLOW|unix.O_NONBLOCK); err != nil {
		return nil, err
	}
	st, err := statx(file.fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	if err != nil || st.Dev_major != p.Stat.Dev_major || st.Dev_minor != p.Stat.Dev_minor {
		file.Close()
		return nil, cmp.Or(err, ErrNotMounted)
	}
	return file, nil
}
