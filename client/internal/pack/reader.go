package pack

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/internal/hlc"
	"rfs/raftmeta/attr"
)

// Small files that a program reads one after the other often lie in one pack. Once it has read three of them, the client fetches the rest
// of the pack with the next one, and further reads copy from that. Reads at random rarely meet a pack again while it is remembered.

const (
	// rememberedPacks is how many packs are remembered, those that were read last.
	rememberedPacks = 16
	// neighbourReads is how many files of a remembered pack are read by themselves.
	neighbourReads = 3
)

// A Reader reads files from packs. Its methods may be called from any goroutine that holds no file's lock.
type Reader struct {
	Targets *stripeio.Targets
	Cache   *cache.Cache
	// Valid reports whether the session is surely alive, so that cached bytes may be used.
	Valid func() bool

	mu   sync.Mutex
	last []*remembered // the packs that were read last, oldest first
}

// A remembered pack is one from which files were read.
type remembered struct {
	stripes *stripeio.Object
	ahead   cache.Stream
	of      rfs.InodeID // the file that was read last
	files   int         // that were read one by one
}

// whole says that a pack has no holes.
var whole = stripeio.Expected{Unsure: attr.MaxFileSize, End: attr.MaxFileSize}

// Read reads p from an offset of a file that lies at a place. The caller then checks that the file is still there: a pack that all files have left loses its bytes.
func (r *Reader) Read(ctx context.Context, file *stripeio.Object, at attr.Place, p []byte, off int64) error {
	pk := r.visit(file, at)
	hit, err := pk.ahead.Read(ctx, 0, at.Off+off, p, nil, func() (stripeio.Expected, bool) { return whole, r.Valid() })
	if hit || err != nil {
		return err
	}
	return pk.stripes.Read(ctx, 0, at.Off+off, p, whole, nil)
}

// ReadAlone is Read that fetches no byte of the file's neighbours.
func (r *Reader) ReadAlone(ctx context.Context, file *stripeio.Object, at attr.Place, p []byte, off int64) error {
	return r.Targets.Object(at.Pack, at.Layout(file.Layout)).For(file.Account()).Read(ctx, 0, at.Off+off, p, whole, nil)
}

// visit returns the pack of a file that is about to be read. It begins to fetch all of the pack if the file has enough neighbours that were read.
func (r *Reader) visit(file *stripeio.Object, at attr.Place) (p *remembered) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.last, func(p *remembered) bool { return p.stripes.ID == at.Pack }); i >= 0 {
		p = r.last[i]
		r.last = slices.Delete(r.last, i, i+1)
	} else {
		p = &remembered{stripes: r.Targets.Object(at.Pack, at.Layout(file.Layout)).For(file.Account())}
		p.ahead.Init(r.Cache.NewFile(p.stripes, nil, new(sync.Mutex))) // nobody writes it, so that it needs no owner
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
		p.files = 0 // if its memory is wanted for something else, the pack is not fetched again at once
	}
	return p
}

// capacity returns the most bytes that a pack has: one row of cells.
func capacity(l rfs.Layout) int64 { return int64(l.K) * int64(l.Cell) }

// copyTag returns the tag with which all clients copy a file out of its pack. Its session and Seq name the write, as no session's do.
func copyTag(ino rfs.InodeID, made int64) rfs.Tag {
	return rfs.Tag{HLC: hlc.FromTime(time.Unix(0, made)), Session: rfs.SessionID(1<<31 | uint64(ino)>>32), Seq: uint32(ino)}
}

// CopyOut writes p, the bytes of a packed file that was made at a time, to the file's own first stripe. All clients write the copy with the same tag,
// which is lower than those of their changes. above is as in stripeio.Object.WriteAs.
func (r *Reader) CopyOut(ctx context.Context, file *stripeio.Object, made int64, p []byte, above func() error) (err error) {
	tag := copyTag(file.ID, made)
	if err := r.Targets.Clock.Observe(tag.HLC); err != nil {
		return err
	}
	buf, ok := r.Cache.TryMemory(len(p))
	if !ok {
		if buf, err = r.Cache.Memory(ctx, file, 0, len(p)); err != nil {
			return err
		}
	}
	b := stripebuf.New(file.Layout, 0)
	defer b.Release()
	b.Shards[0].Fill(buf, uint32(copy(buf.Bytes(), p)))
	defer r.Targets.PushCommits(ctx)
	return file.WriteAs(ctx, b, tag, above)
}
