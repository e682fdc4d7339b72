package state

import (
	"encoding/binary"
	"math"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The rewrite of a pack moves files that nobody has changed, and a backup still has their old places. So a backup
// leaves a promise, and a pack that is rewritten under it is kept until the promise of that moment ends. Later backups
// have the new places, and do not keep it longer. A kept pack keeps its record, so fsck takes it for no orphan.
//
//	% b                    the promise
//	% p pack 8             a kept pack: until 8
//	% t until 8 | pack 8   the same, by time
const kKeptPack = '%'

func promiseKey(half byte) key                 { return append(keyOf(half, kKeptPack), 'b') }
func keptPackKey(half byte, p rfs.InodeID) key { return append(keyOf(half, kKeptPack), 'p').ino(p) }
func keptUntilKey(half byte) key               { return append(keyOf(half, kKeptPack), 't') }

// A packPromise says which packs the backups may name. It is zero if there is none.
type packPromise struct {
	until  uint64      // in Unix ns
	below  rfs.InodeID // packs from this number on are younger than all backups
	backup uint64      // the one that began last
}

func (r reader) packPromise() (packPromise, error) {
	v, err := r.get(promiseKey(r.half))
	if v == nil || err != nil {
		return packPromise{}, err
	}
	d := codec.NewDecoder(v)
	p := packPromise{d.U64(), rfs.InodeID(d.U64()), d.U64()}
	return p, d.End("promise of a backup")
}

// promisePacks extends the promise. A complete backup with the length 0 ends it.
func (ps *packs) promisePacks(t *Tx, op *grouppb.KeepPacks) *metapb.Response {
	if !ps.cluster.has(placement.Version9) {
		return metapb.Refused(wire.StatusUnsupported)
	}
	if op.GetLength() <= 0 {
		if op.GetDone() {
			t.del(promiseKey(t.half))
		}
		return &metapb.Response{}
	}
	p, err := t.packPromise()
	t.fail(err)
	if !op.GetDone() {
		p.below, p.backup = math.MaxUint64, op.GetBackup()
	} else if p.backup == op.GetBackup() || p.below != math.MaxUint64 { // else a later backup is under way
		p.below = attr.PackOf(rfs.InodeID(ps.cluster.counters.NextInode))
	}
	t.extendPromise(p, uint64(t.now)+uint64(op.GetLength()))
	return &metapb.Response{}
}

// renewPromise stands in for the promises of newer backups, which a recovered state does not know.
func (ps *packs) renewPromise(t *Tx, until time.Time) {
	if !ps.cluster.has(placement.Version9) {
		return
	}
	p, err := t.packPromise()
	t.fail(err)
	p.below = attr.PackOf(rfs.InodeID(ps.cluster.counters.NextInode))
	t.extendPromise(p, uint64(until.UnixNano()))
}

func (t *Tx) extendPromise(p packPromise, until uint64) {
	e := codec.NewEncoder(24)
	e.U64(max(p.until, until))
	e.U64(uint64(p.below))
	e.U64(p.backup)
	t.set(promiseKey(t.half), e)
}

// keepForBackups is called before files move out of a pack.
func (t *Tx) keepForBackups(id rfs.InodeID) {
	p, err := t.packPromise()
	if t.fail(err); id >= p.below {
		return
	}
	if was := t.read(keptPackKey(t.half, id)); was != nil { // a cached file had stayed behind
		t.del(keptUntilKey(t.half).bytes(was).ino(id))
	}
	t.set(keptPackKey(t.half, id), binary.BigEndian.AppendUint64(nil, p.until))
	t.set(keptUntilKey(t.half).u64(p.until).ino(id), nil)
}

func (ps *packs) isKeptPack(t *Tx, id rfs.InodeID) bool {
	return ps.cluster.has(placement.Version9) && t.read(keptPackKey(t.half, id)) != nil
}

// duePacks returns up to most kept packs whose time has passed, and whether that of the promise has.
func (r reader) duePacks(passed int64, most int) (due []rfs.InodeID, ended bool, err error) {
	p, err := r.packPromise()
	if err != nil {
		return nil, false, err
	}
	now := uint64(max(passed, 0))
	err = r.scan(keptUntilKey(r.half), nil, func(k, _ []byte) (bool, error) {
		k = k[len(k)-16:]
		if min(binary.BigEndian.Uint64(k), p.until) > now {
			return false, nil
		}
		due = append(due, inoAt(k[8:]))
		return len(due) < most, nil
	})
	return due, p.until != 0 && p.until <= now, err
}

// HasDuePacks reports whether the command ReleasePacks has anything to do.
func (s groupView) HasDuePacks(passed int64) (bool, error) {
	v := s.View()
	defer v.Close()
	due, ended, err := v.duePacks(passed, 1)
	return len(due) > 0 || ended, err
}

// packsPerRelease bounds the time that one command takes.
const packsPerRelease = 512

// releasePacks stops keeping the packs that are due. Those without files are queued for deletion.
func (ps *packs) releasePacks(t *Tx, passed int64) *metapb.Response {
	due, ended, err := t.duePacks(passed, packsPerRelease)
	if t.fail(err); ended {
		t.del(promiseKey(t.half))
	}
	for _, id := range due {
		t.del(keptUntilKey(t.half).bytes(t.read(keptPackKey(t.half, id))).ino(id))
		t.del(keptPackKey(t.half, id))
		if x := t.readPack(id); x != nil {
			ps.putPack(t, id, x, x.since)
		}
	}
	return &metapb.Response{}
}
