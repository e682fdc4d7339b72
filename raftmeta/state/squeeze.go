package state

import (
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// When space is short, the leader also rewrites packs that are not sparse (raftmeta/internal/keeper/squeeze.go).

// squeezeStep is how many records of packs one call of WastefulPacks reads at most.
const squeezeStep = 1 << 15

// mayBegin reports whether a rewrite is still worth its space. x is the record of its first pack.
func (ps *packs) mayBegin(t *Tx, op *metapb.Repack, x *pack) bool {
	var last rfs.InodeID
	for _, f := range op.GetFiles() {
		if id := rfs.InodeID(f.GetPack()); id != last {
			if last = id; !ps.maySqueeze(t, id, t.readPack(id)) {
				return false
			}
		}
	}
	return x.since != 0 || ps.maySqueeze(t, rfs.InodeID(op.GetPack()), x)
}

func (ps *packs) maySqueeze(t *Tx, id rfs.InodeID, x *pack) bool {
	if x == nil || !ps.cluster.has(placement.Version9) {
		return false
	}
	frees, err := t.freesAtOnce(id, x)
	t.fail(err)
	return frees
}

// freesAtOnce reports whether the rewrite of a pack gives space back. It would only take more while a backup, a
// snapshot or a clone needs the old pack.
func (r reader) freesAtOnce(id rfs.InodeID, x *pack) (bool, error) {
	p, err := r.packPromise()
	if err != nil || id < p.below || x.files == 0 || !x.canShrink() {
		return false, err
	}
	pin, err := r.get(keyOf(r.half, kObject).ino(id))
	return pin == nil && err == nil, err
}

// WastefulPacks returns up to most packs whose rewrite frees at least the fraction gain of their size. It begins with
// the pack from, and returns where to go on, or 0 at the end.
func (ps *packs) WastefulPacks(from rfs.InodeID, gain float64, most int) (out []SparsePack, next rfs.InodeID, err error) {
	v, left := ps.View(), squeezeStep
	defer v.Close()
	err = v.scan(keyOf(v.half, kPack), keyOf(v.half, kPack).ino(from), func(k, value []byte) (bool, error) {
		if left--; left < 0 || len(out) == most {
			next = inoAt(k)
			return false, nil
		}
		x, err := decodePack(value)
		if err != nil || float64(x.size-x.live) < gain*float64(x.size) {
			return true, err
		}
		if frees, err := v.freesAtOnce(inoAt(k), x); !frees {
			return true, err
		}
		p, err := v.sparsePack(inoAt(k))
		if !ps.hasCached(p.Files) { // it would hold up the packs that it is merged with
			out = append(out, p)
		}
		return true, err
	})
	return out, next, err
}

func (ps *packs) hasCached(files []PackedFile) bool {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	return slices.ContainsFunc(files, func(f PackedFile) bool { return ps.grants.isCached(f.Inode) })
}
