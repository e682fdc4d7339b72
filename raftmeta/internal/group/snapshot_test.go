package group

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
)

// FuzzSnapshot: what comes as a part of a snapshot is written to the half that is not the state, or refused.
func FuzzSnapshot(f *testing.F) {
	fs := vfs.NewMem()
	db := metatest.Must[*pebble.DB](f)(pebble.Open("", storeOptions(fs)))
	f.Cleanup(func() { metatest.OK(f, db.Close()) })
	b := db.NewBatch()
	metatest.OK(f, state.InitialState(b, state.HalfA, metatest.ClusterID, placement.Newest, []attr.Member{{ID: 1}}, 1000))
	metatest.OK(f, b.Commit(pebble.NoSync))
	counters := []byte{state.HalfA, 'C'}
	before := string(metatest.Must[[]byte](f)(state.Get(db, counters)))
	f.Add([]byte{1, 0, 2, 0, 0, 0, 'C', 7, 7, 0, 0, 0, 0, 0, 0})
	f.Add([]byte{1, 0, 1, 0, 0, 0, 'C', 7})
	f.Add([]byte{1, 0, 0, 0, 0, 0, 'D', 1, 0, 0, 0, 0, 0, 'C'})
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = writeChunk(db, otherHalf(state.HalfA), b)
		_, _, err := checkChunk(&metapb.SnapshotChunk{Id: 1, Crc: codec.Checksum(b)}, b)
		if err == nil && writeTable(fs, tableFile, db.TableFormat(), otherHalf(state.HalfA), b) == nil {
			metatest.OK(t, db.Ingest(t.Context(), []string{tableFile}))
		}
		if v, err := state.Get(db, counters); err != nil || string(v) != before {
			t.Errorf("the state is %x, %v", v, err)
		}
	})
}

func TestTheHalvesAreThoseOfTheState(t *testing.T) {
	if firstHalf != state.HalfA || otherHalf(firstHalf) != state.OtherHalf(firstHalf) {
		t.Errorf("the halves are %c and %c", firstHalf, otherHalf(firstHalf))
	}
}
