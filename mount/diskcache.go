package mount

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/diskcache"
	"rfs/internal/tree/recorder"
	"rfs/mount/internal/broadcast"
)

// leastCache is the minimum cache_size in bytes.
const leastCache = 16 << 20

func setCacheDir(o *Options, v string) error {
	if o.CacheDir = filepath.Clean(v); !filepath.IsAbs(v) {
		return errors.New("want the absolute path of a directory on a local disk")
	}
	return nil
}

func setCacheSize(o *Options, v string) error {
	size, err := config.ParseSize(v)
	if o.CacheSize = size.Bytes; err == nil && (size.Bytes < leastCache || size.Bytes > 64<<40) {
		return errors.New("want 16MiB to 64TiB")
	}
	return err
}

// checkCache returns an error if only one of cache_dir and cache_size is set.
func (o *Options) checkCache() error {
	if (o.CacheDir == "") != (o.CacheSize == 0) {
		return errors.New("mount options cache_dir and cache_size go together, as in cache_dir=/local/nvme,cache_size=500G")
	}
	return nil
}

// checkCacheOutside refuses a cache directory inside the mount itself, which would deadlock reads.
func checkCacheOutside(dir, point string) error {
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	if strings.HasPrefix(dir+"/", point+"/") {
		return fmt.Errorf("mount option cache_dir=%s: that is on the mount itself: name a directory on a local disk: %w", dir, rfs.ErrInvalid)
	}
	return nil
}

// A diskCache is the mount's cache on the node's disk, as its control server sees it.
type diskCache struct {
	*diskcache.Store
	files *resume.FS
}

// openCache opens the disk cache that the options ask for, and attaches it to the client. An unusable disk does not
// fail the mount: it is reported in the log and by `rfs cache status`.
func (fs *fileSystem) openCache(c *client.FS, network any, from *inheritance) {
	dir := fs.opts.CacheDir
	if dir == "" {
		return
	}
	cfg := diskcache.Config{
		Dir: func() (diskcache.Dir, error) { return diskcache.Private(dir) }, Name: diskcache.PrivatePath(dir), Size: fs.opts.CacheSize, Log: fs.log,
	}
	if from != nil {
		cfg.After = from.serves
	}
	fs.disk = diskcache.Open(cfg)
	c.UseDiskCache(fs.disk)
	fs.control.SetCache(diskCache{fs.disk, fs.c})
	meta, _ := c.Meta().(recorder.Meta)
	if net, ok := network.(broadcast.Network); ok && meta != nil {
		fs.swarms = broadcast.New(fs.c, meta, fs.disk, net)
		fs.control.SetSwarms(fs.swarms)
	}
}

func (d diskCache) Warm(ctx context.Context, ino rfs.InodeID, off, n int64) (int64, error) {
	f, err := d.files.Open(ctx, ino, client.OpenRead|client.OpenNoAtime)
	if err != nil {
		return 0, err
	}
	kept, err := f.Warm(ctx, off, n)
	return kept, errors.Join(err, f.Close(context.WithoutCancel(ctx)))
}
