package mount

import (
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// advice is a handle's state for refusing useless read-ahead. Libraries announce their next reads with
// posix_fadvise(2). The kernel then reads these ranges into its page cache even for a direct handle, whose reads fetch
// the same bytes a second time. The mount therefore refuses such READs.
//
// They cannot be told from the read-ahead of a mapping. So the mount refuses them as shrinks.go does, which no program
// notices, and stops refusing once the kernel asks again for one of the pages.
type advice struct {
	readsDirectly atomic.Bool
	needsPages    atomic.Bool
}

// maxRefusals limits how many refused READs the mount remembers per file.
const maxRefusals = 1024

// isUselessReadAhead reports whether a READ for the page cache is certainly read-ahead, and probably wasted.
func (fs *fileSystem) isUselessReadAhead(f *file, read pageSpan) bool {
	switch {
	case fs.opts.Cache != CacheAuto || fs.disk != nil: // a disk cache would serve the later direct read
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
