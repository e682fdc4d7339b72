package client

import (
	"context"
	"slices"
	"sync"

	"rfs"
	"rfs/raftmeta/attr"
)

// Small files that a program reads one after the other often lie in one pack. Once it has read some of them within a moment, the client fetches the rest
// of the pack with the next one, and further reads copy from that. Reads at random rarely meet a pack again while it is remembered.

const (
	// rememberedPacks is how many packs are remembered, those that were read last.
	rememberedPacks = 16
	// neighbourReads is how many files of a remembered pack are read by themselves.
	neighbourReads = 3
)

// readPacks has the packs that were read last.
type readPacks struct {
	mu   sync.Mutex // taken before the mu of an inode
	last []*readPack
}

// A readPack is a pack from which files were read.
type readPack struct {
	f     *File       // to read it ahead
	of    rfs.InodeID // the file that was read last
	files int         // that were read one by one
}

// visit returns the pack of a file that is about to be read. It begins to fetch all of the pack if the file has enough neighbours that were read.
func (ps *readPacks) visit(ino *inode, at attr.Place) *File {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	i := slices.IndexFunc(ps.last, func(p *readPack) bool { return p.f.ino.id == at.Pack })
	if i < 0 {
		pk := newInode(ino.fs, &attr.Attr{Inode: at.Pack, Layout: at.Layout(ino.layout), Filled: attr.Filled{End: attr.MaxFileSize}})
		ps.last = append(ps.last, &readPack{f: &File{ino: pk}})
		if i = len(ps.last) - 1; i == rememberedPacks {
			ps.last[0].f.dropAhead()
			ps.last, i = slices.Delete(ps.last, 0, 1), i-1
		}
	}
	p := ps.last[i]
	ps.last = append(slices.Delete(ps.last, i, i+1), p)
	if p.of != ino.id {
		p.of = ino.id
		p.files++
	}
	if p.files > neighbourReads && ino.fs.cfg.ReadAhead >= 0 {
		pk := p.f.ino
		pk.mu.Lock()
		defer pk.mu.Unlock()
		if row := int64(pk.layout.K) * int64(pk.layout.Cell); !p.f.ahead.has(0) && p.f.ahead.begin(pk, 0, row) {
			p.files = 0 // if its memory is wanted for something else, the pack is not fetched again at once
		}
	}
	return p.f
}

func (f *File) dropAhead() {
	f.ino.mu.Lock()
	defer f.ino.mu.Unlock()
	f.ahead.drop()
}

// readPack reads p, which begins at an offset of the pack, for a file that lies there.
func (ino *inode) readPack(ctx context.Context, p []byte, off int64, at attr.Place) error {
	f := ino.fs.readPacks.visit(ino, at)
	hit, err := f.readFromAhead(ctx, 0, off, p)
	if hit || err != nil {
		return err
	}
	return f.ino.fetchInto(ctx, 0, off, p, nil)
}
