package pack

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/internal/base/hlc"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// Small files that a program reads one after the other often lie in one pack. After three of them, the next read
// fetches the whole pack, and further reads copy from memory. Random reads rarely trigger this, because they seldom
// hit the same pack again while it is remembered.

const (
	// rememberedPacks is how many of the most recently read packs are remembered.
	rememberedPacks = 16
	// neighbourReads is how many files of a pack are read individually before the whole pack is fetched.
	neighbourReads = 3
)

// A Reader reads files from packs. Its methods may be called from any goroutine that holds no file's lock.
type Reader struct {
	Targets *stripeio.Targets
	Cache   *cache.Cache
	// Valid reports whether the session is certainly alive, so that cached bytes may be used.
	Valid func() bool
	// Turn has a weight of 1. CopyOut holds it while acquiring memory, so that two copies cannot deadlock on memory.
	Turn *semaphore.Weighted

	mu   sync.Mutex
	last []*remembered // the packs that were read last, oldest first
}

// A remembered pack is one from which files were read.
type remembered struct {
	stripes *stripeio.Object
	ahead   cache.Stream
	of      rfs.InodeID // the file that was read last
	files   int         // number of files that were read individually
}

// whole says that a pack has no holes.
var whole = stripeio.Expected{Unsure: attr.MaxFileSize, End: attr.MaxFileSize}

// Read reads p at an offset of a packed file. The caller then checks that the file still has that place, because a
// pack is deleted when its last file has left.
func (r *Reader) Read(ctx context.Context, file *stripeio.Object, at attr.Place, p []byte, off int64) error {
	pk := r.visit(file, at)
	hit, err := pk.ahead.Read(ctx, 0, at.Off+off, p, nil, func() (stripeio.Expected, bool) { return whole, r.Valid() })
	if hit || err != nil {
		return err
	}
	return pk.stripes.Read(ctx, 0, at.Off+off, p, whole, nil)
}

// Ahead starts fetching the bytes of a forecast, whose offsets are relative to the pack.
func (r *Reader) Ahead(file *stripeio.Object, at attr.Place, fc cache.Forecast) {
	r.visit(file, at).ahead.FetchFor(fc)
}

// ReadAlone is like Read, but fetches no byte of the file's neighbours.
func (r *Reader) ReadAlone(ctx context.Context, file *stripeio.Object, at attr.Place, p []byte, off int64) error {
	return r.Targets.Object(at.Pack, at.Layout(file.Layout)).For(file.Account()).Read(ctx, 0, at.Off+off, p, whole, nil)
}

// visit returns the pack of a file that is about to be read. It starts fetching the whole pack once enough of its
// files have been read.
func (r *Reader) visit(file *stripeio.Object, at attr.Place) (p *remembered) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.last, func(p *remembered) bool { return p.stripes.ID == at.Pack }); i >= 0 {
		p = r.last[i]
		r.last = slices.Delete(r.last, i, i+1)
	} else {
		p = &remembered{stripes: r.Targets.Object(at.Pack, at.Layout(file.Layout)).For(file.Account())}
		p.ahead.Init(r.Cache.NewFile(p.stripes, nil, new(sync.Mutex))) // a pack is never written, so it needs no owner
	}
	if r.last = append(r.last, p); len(r.last) > rememberedPacks {
		r.last[0].ahead.Drop()
		r.last = slices.Delete(r.last, 0, 1)
	}
	if p.of != file.ID {
		p.of = file.ID
		p.files++
	}
	if p.files > neighbourReads && p.ahead.Fetch(capacity(p.stripes.Layout)) {
		p.files = 0 // so that an evicted pack is not fetched again right away
	}
	return p
}

// capacity returns the maximum size of a pack, which is one row of cells.
func capacity(l rfs.Layout) int64 { return int64(l.K) * int64(l.Cell) }

// Largest returns the size of the largest file that goes into a pack. A file of more than half a pack would gain
// nothing there. Clients before cluster version 7 cannot unpack a file that is larger than one cell.
func Largest(m *placement.Map, l rfs.Layout) int64 {
	if !m.Has(placement.Version7) {
		return int64(l.Cell)
	}
	return max(int64(l.Cell), capacity(l)/2)
}

// copyTag returns the tag with which all clients copy a file out of its pack. Its Session and Seq come from the inode
// number, and differ from those of any real session.
func copyTag(ino rfs.InodeID, made int64) rfs.Tag {
	return rfs.Tag{HLC: hlc.FromTime(time.Unix(0, made)), Session: rfs.SessionID(1<<31 | uint64(ino)>>32), Seq: uint32(ino)}
}

// CopyOut writes p, the bytes of a packed file, to the first stripe of the file's own object. made is the file's birth
// time in ns. All clients derive the same tag from it, which is lower than the tags of their changes. The rest is as in
// stripeio.Object.WriteOnce.
func (r *Reader) CopyOut(ctx context.Context, file *stripeio.Object, made int64, p []byte, still func() error) error {
	tag := copyTag(file.ID, made)
	if err := r.Targets.Clock.Observe(tag.HLC); err != nil || len(p) == 0 {
		return err
	}
	b := stripebuf.New(file.Layout, 0)
	defer b.Release()
	if err := r.fill(ctx, file, b, p); err != nil {
		return err
	}
	return file.WriteOnce(ctx, b, tag, still)
}

// fill copies p to the beginning of an empty buffer.
func (r *Reader) fill(ctx context.Context, file *stripeio.Object, b *stripebuf.Buffer, p []byte) (err error) {
	if err := work.Acquire(ctx, r.Turn, 1); err != nil {
		return err
	}
	defer r.Turn.Release(1)
	for i := range b.Layout.K {
		n := b.Layout.ShardLen(i, int64(len(p)))
		if n == 0 {
			break
		}
		buf, ok := r.Cache.TryMemory(int(n))
		if !ok {
			if buf, err = r.Cache.Memory(ctx, file, 0, int(n)); err != nil {
				return err
			}
		}
		stripebuf.CopyShard(b.Layout, buf.Bytes(), i, p, 0)
		b.Shards[i].Fill(buf, n)
	}
	return nil
}
