package client

import (
	"context"
	"errors"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/transport/wire"
)

// Small files that programs close within a moment share a stripe, a pack (attr.Place). The way of such a file (held.go, unpack.go):
//
//	hold         close(2) leaves the bytes in their buffer, and the client keeps the file's name from the metadata service
//	packHeld     before the client reports names, it copies the bytes of all these files into packs
//	pack.write   a Full version of one stripe: a PREPARE to each of its targets for all files
//	endPacked    the files are closed, and the service hears of each name with its size and place
//	unpack       the first change copies the bytes to where the file's own layout says
//
// A file that is opened again or synced before it is in a pack is written like all others. Packs do not change: what a client has read of one stays
// good as long as the file's attributes name it.

// A packed file is on its way into a pack.
type packed struct {
	f     *File
	b     *cache.Buffer // that had its bytes, and which these were:
	edits uint64
	off   int64 // in the pack
	n     int64
}

// A pack is a stripe with the bytes of several files.
type newPack struct {
	files   []packed
	size    int64
	stripes *stripeio.Object
}

// divide puts the closed files among the held ones into packs, of one row of cells each.
func (fs *FS) divide(order []*inode, held map[*inode]*File) (packs []*newPack) {
	open := map[rfs.PoolID]*newPack{}
	for _, ino := range order {
		if held[ino] == nil {
			continue
		}
		ino.mu.Lock()
		b, size, edits := ino.smallBuffer(), ino.size, ino.edits
		ino.mu.Unlock()
		if b == nil || !fs.meta.HoldName(ino.id) { // it was removed
			continue
		}
		l := ino.layout
		p := open[l.Pool]
		if p == nil || p.size+size > int64(l.K)*int64(l.Cell) || l.Unit != p.files[0].f.ino.layout.Unit {
			p = &newPack{}
			open[l.Pool] = p
			packs = append(packs, p)
		}
		p.files = append(p.files, packed{f: held[ino], b: b, edits: edits, off: p.size, n: size})
		p.size += size
	}
	return packs
}

// place returns where the file lies in the pack.
func (x *packed) place(p *newPack) attr.Place {
	return attr.Place{Pack: p.stripes.ID, Start: p.stripes.Layout.Start, Off: x.off}
}

// unchanged reports whether the file still has the bytes that went into the pack, and nobody else uses it. mu is held.
func (x *packed) unchanged() bool {
	ino := x.f.ino
	return ino.smallBuffer() == x.b && ino.edits == x.edits
}

var errNoMemory = errors.New("no memory for a pack")

// write writes the pack's bytes to the targets.
func (p *newPack) write(ctx context.Context) error {
	last := p.files[len(p.files)-1].f.ino
	fs, l := last.fs, last.layout
	p.stripes = fs.targets.Object(attr.PackOf(last.id), l)
	p.stripes.Owed.Store(true)
	b := stripebuf.New(l, 0)
	defer b.Release()
	for i := range l.K {
		if n := l.ShardLen(i, p.size); n > 0 {
			buf, ok := fs.cache.TryMemory(int(n))
			if !ok {
				return errNoMemory
			}
			b.Shards[i].Fill(buf, n)
		}
	}
	for i := range p.files {
		if !p.files[i].copyTo(b) {
			return ErrClosed
		}
	}
	if !fs.meta.BeginPack(last.id) {
		return ErrClosed
	}
	files := make([]rfs.InodeID, len(p.files))
	for i := range files {
		files[i] = p.files[i].f.ino.id
	}
	return p.stripes.Write(ctx, b, stripeio.Plan{Kind: wire.Full, Files: files})
}

// copyTo copies the file's bytes into the pack's buffer, if they are unchanged.
func (x *packed) copyTo(b *stripebuf.Buffer) bool {
	ino := x.f.ino
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if !x.unchanged() {
		return false
	}
	stripebuf.EachPiece(b.Layout, x.off, int(x.n), func(shard uint8, off uint32, at, n int) {
		x.b.Shards[0].Read(b.Shards[shard].Bytes(off, off+uint32(n)), uint32(at))
	})
	return true
}

// endPacked closes the files of a pack that is on its targets, but for those that were changed or opened meanwhile.
//
// It holds the locks of all files at once, which only one goroutine at a time does: their names get places together, before any of them can leave the pack.
func (fs *FS) endPacked(p *newPack) {
	fs.mu.Lock() // no open begins
	defer fs.mu.Unlock()
	var list []session.PackedFile
	for i := range p.files {
		x := &p.files[i]
		ino := x.f.ino
		ino.mu.Lock()
		if fs.opening[ino.id] > 0 || !x.unchanged() {
			continue
		}
		list = append(list, session.PackedFile{Inode: ino.id, Settled: ino.edits == ino.reportedEdits, Spec: attr.CommitSpec{
			Size: ino.size, Mtime: ino.mtime, Written: new(ino.writtenBytes),
			Place: new(x.place(p)),
		}})
	}
	done := fs.meta.PackFiles(list)
	for i := range p.files {
		x := &p.files[i]
		id := x.f.ino.id
		if done[id] {
			x.end(p)
		}
		x.f.ino.mu.Unlock()
		if done[id] {
			fs.forgetLater(id)
		}
	}
}

// end closes the handle of a file whose name has a place in a pack. mu is held.
func (x *packed) end(p *newPack) {
	ino := x.f.ino
	ino.buffers.Discard()
	ino.opens, ino.writers = 0, 0
	ino.reportedEdits, ino.reportedBytes, ino.unreportedEnd = ino.edits, ino.writtenBytes, 0
	ino.place, ino.otherBytes, ino.reportedSize = x.place(p), ino.size, ino.size
	ino.newestChange++ // as PackFiles has it
	ino.stripes.MovedTo(p.stripes)
	x.f.left = ino.newestChange
	ino.filled.run = attr.Run{}
	ino.stripes.Owed.Store(false)
}
