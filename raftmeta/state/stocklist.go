package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// This file has the index of the stock, and the queries on it. A key begins with the owner, so a search never touches
// the files of other users. Neither its answer nor its duration reveals them.

// A shelf has the fields from which a file's keys in the index are made. It is zero for directories and empty files.
type shelf struct {
	uid    uint32
	pool   rfs.PoolID
	size   int64
	public bool // the file is also indexed under everybody
	kept   bool // it is a kept copy
}

const (
	// everybody is the owner in the keys of public files.
	everybody = 1 << 32
	// mostTried is how many files of one owner a search examines. The first file is usable unless it has left the
	// public directory or has too many extents.
	mostTried = 16
)

// stockPrefix returns the key prefix for files with the given size and hash. An empty sum matches any hash.
func stockPrefix(half byte, owner uint64, pool rfs.PoolID, size int64, sum []byte) key {
	return keyOf(half, kStock).u64(owner).u32(uint32(pool)).u64(uint64(size)).bytes(sum[:min(len(sum), 8)])
}

// stockKeys returns the index keys for an inode with this hash record. Kept copies sort first, followed by the newest
// files.
func (h *hash) stockKeys(half byte, ino rfs.InodeID) (all []key) {
	l := h.listed
	add := func(owner uint64) {
		all = append(all, append(stockPrefix(half, owner, l.pool, l.size, h.sum), codec.Bit(!l.kept)).ino(^ino))
	}
	if l.size > 0 {
		add(uint64(l.uid))
	}
	if l.public {
		add(everybody)
	}
	return all
}

// isOf reports whether a hash is recorded and matches the hash in w, if w has any.
func (h *hash) isOf(w *metapb.Wanted) bool { return h.sum != nil && bytes.HasPrefix(h.sum, w.GetSum()) }

// listForOwner updates the index after a file's owner has changed.
func (t *Tx) listForOwner(n *Inode) {
	if h := t.readHash(n.Inode); h.listed.size > 0 && h.listed.uid != n.UID {
		h.listed.uid = n.UID
		t.putHash(n.Inode, h)
	}
}

// isPublic reports whether a file has a name in or below a public directory, and everybody may read it and list all
// directories from there down.
func (r reader) isPublic(n *Inode) (bool, error) {
	at := n.Parent
	if n.IsLinked() { // the most recently added name decides
		dir, name, err := r.nameOf(n)
		if at = dir; name == nil {
			return false, err
		}
	}
	for n != nil && n.Nlink > 0 && n.Inode != rfs.RootInode && attr.ReadersOf(&n.Attr) == nil {
		dir, err := r.node(at)
		if dir == nil || dir.Nlink == 0 || attr.ReadersOf(&dir.Attr) != nil {
			return false, err
		}
		if v, err := r.get(keyOf(r.half, kPublic).ino(at)); v != nil || err != nil {
			return v != nil, err
		}
		n, at = dir, dir.Parent
	}
	return false, nil
}

// A supply is a file of the stock.
type supply struct {
	*Inode
	kept    bool
	extents []attr.Extent // all its bytes
}

// supplyOf returns a file as a supply. It reports false if the file has more extents than one command shares.
func (r reader) supplyOf(n *Inode) (supply, bool, error) {
	all, upTo, err := r.content(n, 0, n.Size, cloneStep)
	return supply{Inode: n, extents: all}, upTo == n.Size && err == nil, err
}

// supplyFor finds a file with the wanted size and, if given, the wanted hash. It searches the user's files first, and
// then the public files. The result's Inode is nil if there is no match.
func (r reader) supplyFor(uid uint32, pool rfs.PoolID, w *metapb.Wanted) (s supply, err error) {
	for _, owner := range [...]uint64{uint64(uid), everybody} {
		tried := 0
		err = r.scan(stockPrefix(r.half, owner, pool, w.GetSize(), w.GetSum()), nil, func(k, _ []byte) (_ bool, err error) {
			s, err = r.supplyAt(^rfs.InodeID(binary.BigEndian.Uint64(k[len(k)-8:])), owner, w)
			tried++
			return s.Inode == nil && tried < mostTried, err
		})
		if s.Inode != nil || err != nil {
			break
		}
	}
	return s, err
}

// supplyAt returns a file that the index lists under an owner, if it still matches w.
func (r reader) supplyAt(ino rfs.InodeID, owner uint64, w *metapb.Wanted) (none supply, _ error) {
	h, err := r.hash(ino)
	if !h.isOf(w) {
		return none, err
	}
	n, err := r.anyNode(ino)
	if n == nil || n.Size != w.GetSize() || owner != everybody && owner != uint64(n.UID) {
		return none, err
	}
	if owner == everybody {
		if still, err := r.isPublic(n); !still {
			return none, err
		}
	}
	s, ok, err := r.supplyOf(n)
	if s.kept = h.listed.kept; !ok {
		return none, err
	}
	return s, nil
}

// badWanted refuses a request with too many files, or with a hash of the wrong length.
func badWanted(all []*metapb.Wanted, needSums bool) *metapb.Response {
	if len(all) > attr.MaxWanted || slices.ContainsFunc(all, func(w *metapb.Wanted) bool {
		return len(w.GetSum()) != sha256.Size && (needSums || len(w.GetSum()) > 0)
	}) {
		return metapb.Refuse(wire.StatusInvalid, "want at most %d files, with hashes of %d bytes", attr.MaxWanted, sha256.Size)
	}
	return nil
}

func noStock() *metapb.Response {
	return metapb.Refuse(wire.StatusUnsupported, "there is a stock from cluster version 6 on (rfs cluster upgrade)")
}

// findStock answers a FindStock. The leader adds the turns.
func (s *Machine) findStock(v visitor, dir *Inode, op *metapb.FindStock) (*metapb.Response, error) {
	if !s.Map().Has(placement.Version6) {
		return noStock(), nil
	} else if no := badWanted(op.GetAll(), false); no != nil {
		return no, nil
	}
	page := &metapb.SubtreeReply{}
	for _, w := range op.GetAll() {
		found, err := v.supplyFor(v.UID, dir.Layout.Pool, w)
		if err != nil {
			return nil, err
		}
		outcome := wire.StatusOK
		if found.Inode == nil {
			outcome = wire.StatusNotFound
		}
		page.Outcomes = append(page.Outcomes, uint32(outcome))
	}
	return &metapb.Response{Subtree: page}, nil
}

// getStock answers a GetStock. It leaves out the public directories that are gone.
func (s *Machine) getStock() (*metapb.Response, error) {
	if !s.Map().Has(placement.Version6) {
		return noStock(), nil
	}
	v, bin := s.View(), new(metapb.Trash)
	defer v.Close()
	if _, err := v.message(keyOf(v.half, kBin).ino(attr.StockAccount), bin); err != nil {
		return nil, err
	}
	x := &metapb.Stock{Keep: bin.GetKeep(), Files: bin.GetFiles(), Bytes: bin.GetBytes(), Several: groupView{s}.Standing().Several}
	err := v.scan(keyOf(v.half, kPublic), nil, func(k, _ []byte) (bool, error) {
		at, err := v.pathNode(inoAt(k), map[rfs.InodeID]*pathNode{})
		if at != nil {
			var names [][]byte
			for _, dir := range at.fromRoot()[1:] {
				names = append(names, dir.name)
			}
			x.Public = append(x.Public, append([]byte("/"), bytes.Join(names, []byte("/"))...))
		}
		return true, err
	})
	slices.SortFunc(x.Public, bytes.Compare)
	return &metapb.Response{Stock: x}, err
}
