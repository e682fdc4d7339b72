package state

import (
	"cmp"
	"context"
	"math"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/damaged"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
)

// No index lists the damaged files, because a forfeit damages millions at once. The leader's census and ListDamage
// visit all inodes instead, but only while the toll says that there is something to find.

// Census gives the leader's keeper access to the damaged files. The result is a damaged.State, which is no part of the
// API.
func (s *Machine) Census() any { return damaged.State(&s.damage) }

func (y *toll) census() *metapb.Census {
	return &metapb.Census{
		Forfeit: uint32(y.forfeit), Lost: y.lost, Unsynced: y.unsynced, Doubtful: y.doubtful, Marked: y.marked,
	}
}

func (dm *damage) Stored() (c *metapb.Census, due, unprobed bool) {
	a := dm.assessorNow()
	if a.toll != (toll{}) {
		c = a.toll.census()
	}
	return c, !a.isCertain() || a.toll.marked > 0, a.toll.suspected > a.toll.probed
}

// A countedFile is a regular file, or its version in a snapshot.
type countedFile struct {
	*Inode
	r     reader // for its extents
	id    uint64 // as in metapb.Damage; 0 for a version whose snapshot cannot be read
	named bool
}

// eachFile calls f for the files among the next most keys. It returns the cursor that follows, or nil at the end.
func (r reader) eachFile(cursor []byte, most int, f func(countedFile) error) (next []byte, err error) {
	var sets Pairs
	err = r.loadAll(loader{kSnapshots, func(_, v []byte) error { return sets.decodeTags(v) }})
	for _, kind := range [...]byte{kVersion, kInode} {
		if err != nil || next != nil || len(cursor) > 0 && cursor[0] > kind {
			continue
		}
		err = r.scan(keyOf(r.half, kind), append(key{r.half}, cursor...), func(k, v []byte) (_ bool, err error) {
			if most--; most < 0 {
				next = append([]byte{kind}, k...)
				return false, nil
			}
			x := countedFile{r: r, id: uint64(inoAt(k))}
			if kind == kVersion {
				subject, index := splitVersion(k)
				if subject[0] != kInode || v[0] == 0 {
					return true, nil
				}
				x, k, v = countedFile{r: r.at(&moment{inoAt(k), index})}, subject[1:], v[1:]
				if tag := sets.tags[index]; tag != 0 {
					x.id = uint64(attr.InSnapshot(tag, inoAt(k)))
				}
			}
			if x.Inode, err = decodeNode(inoAt(k), v); err != nil || !x.IsRegular() {
				return true, err
			}
			x.named = x.id != 0 && x.Nlink > 0
			return true, f(x)
		})
	}
	return next, err
}

// both returns the mark and the doubt of a file. Either may be nil.
func (a assessor) both(f countedFile) (marked, doubted *metapb.Damage, err error) {
	if marked = a.markOf(f.Inode); marked != nil {
		marked.Inode = f.id
	}
	if doubted, err = a.doubtOf(f.r, f.Inode); doubted != nil {
		doubted.Inode = f.id
	}
	return marked, doubted, err
}

// listStep is how many keys a ListDamage looks at.
const listStep = 4096

// list answers a ListDamage.
func (dm *damage) list(op *metapb.ListDamage) (_ *metapb.Response, err error) {
	a, rep := dm.assessorNow(), &metapb.Response{}
	if a.isCertain() && a.toll.marked == 0 {
		return rep, nil
	}
	v := dm.cluster.View()
	defer v.Close()
	rep.Value, err = v.eachFile(op.GetCursor(), listStep, func(f countedFile) error {
		marked, doubted, err := a.both(f)
		for _, x := range [...]*metapb.Damage{marked, doubted} {
			if x != nil && f.named {
				rep.Damage = append(rep.Damage, x)
			}
		}
		return err
	})
	return rep, err
}

func (dm *damage) Take(ctx context.Context, bad map[rfs.InodeID][]uint32) (*damaged.Result, error) {
	dm.cluster.mu.RLock()
	a, index, v := dm.assessor(), dm.cluster.index, dm.cluster.view()
	dm.cluster.mu.RUnlock()
	defer v.Close()
	losses := unsynced{cluster: &cluster{store: new(store), cmap: a.cmap}} // a copy that needs no lock
	if err := losses.load(v.reader); err != nil {
		return nil, err
	}
	res, y := &damaged.Result{}, toll{forfeit: uint64(a.forfeit)}
	_, err := v.eachFile(nil, math.MaxInt, func(f countedFile) error {
		marked, doubted, err := a.both(f)
		if counter := y.counterOf(worse(marked, doubted)); counter != nil && f.named {
			*counter++
		}
		if doubted != nil {
			y.doubtful++
		}
		if marked != nil {
			y.marked++
			res.Marked = append(res.Marked, marked)
		} else if a.toll.suspected > a.toll.probed && losses.lostSince(f.Inode, a.toll.probed) {
			res.Suspects = append(res.Suspects, &metapb.Damage{Inode: f.id, Cause: metapb.Damage_UNSYNCED, To: f.Size})
		}
		if len(bad) > 0 && err == nil {
			res.Hit, err = f.appendHits(res.Hit, bad)
		}
		return cmp.Or(err, ctx.Err())
	})
	res.Census = y.census()
	res.Census.Index = index
	return res, err
}

// appendHits appends the ranges of a file that lie in bad stripes.
func (f countedFile) appendHits(hits []*metapb.Damage, bad map[rfs.InodeID][]uint32) ([]*metapb.Damage, error) {
	all, _, err := f.r.content(f.Inode, 0, f.Size, math.MaxInt)
	for _, x := range all {
		for _, stripe := range bad[x.Object] {
			off := int64(stripe)*f.Layout.StripeSize() - x.At + x.Off
			if in := x.Clip(off, off+f.Layout.StripeSize()); in.Len > 0 {
				hit := &metapb.Damage{Inode: f.id, Cause: metapb.Damage_CORRUPT, From: in.Off, To: in.End()}
				hits = append(hits, hit)
			}
		}
	}
	return hits, err
}

func (dm *damage) Content(x *metapb.Damage) (c replaced.Content, err error) {
	dm.cluster.mu.RLock()
	m, v := dm.momentOf(x.GetInode()), dm.cluster.view()
	dm.cluster.mu.RUnlock()
	defer v.Close()
	r, n, err := v.file(x.GetInode(), m)
	if n == nil || err != nil {
		return c, err
	}
	c.Layout, c.Last = n.Layout, n.Filled.Last
	c.Extents, _, err = r.content(n, x.GetFrom(), x.GetTo(), math.MaxInt)
	return c, err
}
