package extent

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// A Copier copies bytes of extents to a file's own object. Any goroutine that holds no file's lock may call it.
type Copier struct {
	targets *stripeio.Targets
	cache   *cache.Cache
	memory  *semaphore.Weighted // bounds the copies under way, so that each gets the buffers of all its shards
	limit   int64
	onHeap  *semaphore.Weighted // bounds the calls of CopyExtents
}

// heapCopies limits the concurrent calls of CopyExtents, and copyReads limits the concurrent reads of each call.
const heapCopies, copyReads = 8, 8

// NewCopier returns a Copier whose copies together use at most memory bytes of the cache, or one stripe if that is
// more.
func NewCopier(ts *stripeio.Targets, c *cache.Cache, memory int64) *Copier {
	return &Copier{ts, c, semaphore.NewWeighted(memory), memory, semaphore.NewWeighted(heapCopies)}
}

// CopyExtents copies groups of extents, as Neighbours returns them, to a stripe of the file's own object. read fetches
// their bytes. Nobody but the caller may change these bytes, and the caller syncs them. The copy is a part of a
// write-back, so it uses the heap instead of waiting for buffer memory.
func (c *Copier) CopyExtents(ctx context.Context, own *stripeio.Object, stripe uint32, all [][]attr.Extent, read func(attr.Extent, []byte) error) error {
	if len(all) == 0 {
		return nil
	}
	if err := work.Acquire(ctx, c.onHeap, 1); err != nil {
		return err
	}
	defer c.onHeap.Release(1)
	var mu sync.Mutex
	b := stripebuf.New(own.Layout, stripe)
	if err := parallel.Each(all, copyReads, func(near []attr.Extent) error {
		span := near[0]
		span.Len = near[len(near)-1].End() - span.Off
		p := make([]byte, span.Len)
		err := read(span, p)
		mu.Lock()
		defer mu.Unlock()
		for _, x := range near {
			b.WriteToHeap(p[x.Off-span.Off:][:x.Len], x.Off-b.Start())
		}
		return err
	}); err != nil {
		return err
	}
	// An abandoned copy could arrive late and overwrite a newer write. So use a context that ends only with the
	// client.
	return own.Write(&own.WriteBack, b, stripeio.Plan{Kind: wire.Partial, Masks: true, Synced: true})
}

// Copy writes the first n bytes of a stripe to a file's own object, and returns when they are durable there. read
// fetches the bytes, and returns how many of them have to be stored. still ends the copy with an error if it is no
// longer needed.
//
// Several clients may copy a stripe at once, and one may be late. All write the same bytes with the same tag, which is
// lower than the tag of any change. So the copy takes effect once, and never overwrites a change.
func (c *Copier) Copy(ctx context.Context, own *stripeio.Object, stripe uint32, n int64, read func(p []byte) (int, error), still func() error) error {
	share := min(2*n+int64(own.Layout.K)*rfs.BlockSize, own.Layout.StripeSize(), c.limit) // buffers are rounded up
	if err := work.Acquire(ctx, c.memory, share); err != nil {
		return err
	}
	defer c.memory.Release(share)
	p := make([]byte, n) // allocated only once per stripe and snapshot
	needed, err := read(p)
	if needed == 0 || err != nil {
		return err
	}
	b, err := c.buffer(ctx, own, stripe, p[:needed])
	defer b.Release()
	if err != nil {
		return err
	}
	return own.WriteOnce(ctx, b, stripeio.OnceTag(own.ID, stripe, 0), still)
}

// buffer returns a stripe's buffer with the bytes p. The caller releases it, even after an error.
func (c *Copier) buffer(ctx context.Context, own *stripeio.Object, stripe uint32, p []byte) (b *stripebuf.Buffer, err error) {
	b = stripebuf.New(own.Layout, stripe)
	for i := range own.Layout.K {
		n := own.Layout.ShardLen(i, int64(len(p)))
		if n == 0 {
			break
		}
		buf, ok := c.cache.TryMemory(int(n))
		if !ok {
			if buf, err = c.cache.Memory(ctx, own, stripe, int(n)); err != nil {
				return b, err
			}
		}
		stripebuf.CopyShard(own.Layout, buf.Bytes(), i, p, 0)
		b.Shards[i].Fill(buf, n)
	}
	return b, nil
}
