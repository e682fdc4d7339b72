package client

import (
	"cmp"
	"context"
	"errors"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// readPacked reads p from the file's pack. It returns false if the file has left it.
func (ino *inode) readPacked(ctx context.Context, p []byte, off int64, at attr.Place, alone bool) (bool, error) {
	read := ino.fs.readPacks.Read
	if alone {
		read = ino.fs.readPacks.ReadAlone
	}
	failed := read(ctx, ino.stripes(), at, p, off)
	if failed != nil && attr.IsSnapshot(ino.id) { // the snapshot may be gone
		_, err := ino.refresh(ctx)
		return true, cmp.Or(err, failed)
	}
	there, err := ino.stillIn(ctx, at)
	if there && err == nil { // else the targets may have deleted the pack meanwhile
		err = failed
	}
	return there, err
}

// stillIn reports whether the file's bytes are in a pack at some instant after the call began. A pack that all files have left loses its bytes.
func (ino *inode) stillIn(ctx context.Context, at attr.Place) (bool, error) {
	ino.mu.Lock()
	cached, same := ino.cached(), ino.size.place == at
	ino.mu.Unlock()
	if !same || cached && ino.fs.leaseHolds() {
		return same, nil
	}
	_, err := ino.refresh(ctx)
	return err == nil && ino.placeNow() == at, err
}

// learnPlace takes over the place from newer attributes. In a file that this client alone may write, only a truncation changes it without unpack.
func (ino *inode) learnPlace(a *attr.Attr) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if a.Change >= ino.size.change {
		ino.size.place = a.Place
	}
}

func (ino *inode) placeNow() attr.Place {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.size.place
}

// errUnpacked says that another client has given the file shards of its own.
var errUnpacked = errors.New("another client has taken the file out of its pack")

// unpack copies the bytes of a packed file to where its layout says, and has the metadata service forget the pack. Each client does so before its first
// change of the file.
func (ino *inode) unpack(ctx context.Context) error {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	for {
		ino.mu.Lock()
		at, size, own := ino.size.place, ino.size.now, ino.stripes()
		ino.mu.Unlock()
		if at.Pack == 0 {
			return nil
		}
		p := make([]byte, size)
		there, err := ino.readPacked(ctx, p, 0, at, false)
		if err == nil && there {
			err = ino.fs.readPacks.CopyOut(ctx, own, ino.made, p, func() error { return ino.checkPlace(ctx, at) })
		}
		if err != nil && !errors.Is(err, errUnpacked) {
			return err
		}
		if err != nil || !there {
			if _, err := ino.stillIn(ctx, at); err != nil {
				return err
			}
			continue
		}
		stripes, touched := ino.stripes().Stripes(), ino.stripes().Touched()
		if err := ino.syncSlots(ctx, touched); err != nil { // the place in the pack is the only durable copy until then
			return err
		}
		a, err := ino.fs.meta.Commit(ctx, ino.id, attr.CommitSpec{Written: new(int64(0)), Stripes: &stripes, Place: &attr.Place{}, Run: attr.Run{To: size, Last: lastOf(p, 0)}})
		if err != nil {
			return err
		}
		ino.mu.Lock()
		ino.adopt(&a)
		ino.mu.Unlock()
	}
}

// unpackToResize is unpack before a truncation. One that does not lengthen the file goes on if the copy finds no space:
// the service then leaves the bytes in the pack, as an extent. That is the second choice, since the pack must stay whole.
func (ino *inode) unpackToResize(ctx context.Context, size int64) error {
	err := ino.unpack(ctx)
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if errors.Is(err, rfs.ErrNoSpace) && size <= ino.size.now && ino.fs.complete && ino.fs.Map().Has(placement.Version7) {
		return nil
	}
	return err
}

// checkPlace returns errUnpacked if the metadata service has another place for the file.
func (ino *inode) checkPlace(ctx context.Context, at attr.Place) error {
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	if err == nil && a.Place != at {
		ino.learnPlace(&a)
		err = errUnpacked
	}
	return err
}
