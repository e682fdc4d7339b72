package mount

import (
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Libraries announce the ranges that they are about to read by posix_fadvise(2). The kernel reads these into its page
// cache even for a direct handle, whose reads then fetch them a second time. The mount refuses such READs.
//
// They look like the read-ahead of a mapping. So the mount refuses them in the way of shrinks.go, which no program
// notices, and stops when the kernel asks again for one of the pages.
type advice struct {
	readsDirectly atomic.Bool
	needsPages    atomic.Bool
}

// maxRefusals bounds the refused READs that the mount remembers of a file.
const maxRefusals = 1024

// isVainAdvice reports whether a READ of pages is surely a read-ahead, and probably of no use.
func (fs *fileSystem) isVainAdvice(f *file, read pageSpan) bool {
	switch {
	case fs.opts.Cache != CacheAuto || fs.disk != nil: // a disk would keep the bytes for the direct read
		return false
	case !f.direct || !f.advice.readsDirectly.Load() || f.advice.needsPages.Load():
		return false
	case f.kept.mappable.Load() > 0 || f.kept.cached.Load() > 0 || f.Shared():
		return false
	case read.n <= int64(unix.Getpagesize()) || largeFolios && read.n&(read.n-1) == 0 && read.off%read.n == 0:
		return false
	}
	return fs.pages.shrinks.refusals(read.ino) < maxRefusals
}
