package state

import (
	"reflect"
	"slices"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The fields of Machine stand in the order of its comment, from the bottom up.
func TestPartsKnowOnlyThoseBelow(t *testing.T) {
	machine := reflect.ValueOf(New(nil)).Elem()
	for i := range machine.NumField() {
		part := machine.Field(i)
		for j := range part.NumField() {
			field := part.Type().Field(j)
			if field.Type.Kind() != reflect.Pointer {
				continue
			}
			other, isPart := machine.Type().FieldByName(field.Type.Elem().Name())
			isPart = isPart && len(other.Index) == 1 // else it is a field of a part
			switch {
			case field.Type.Elem() == machine.Type() || isPart && other.Index[0] >= i:
				t.Errorf("%v points up to %v", part.Type(), field.Type)
			case isPart && part.Field(j).Pointer() != machine.FieldByIndex(other.Index).Addr().Pointer():
				t.Errorf("New has not given %v the machine's %v", part.Type(), field.Type)
			}
		}
	}
}

// Grants need neither inodes nor a disk.
func TestGrantsAlone(t *testing.T) {
	const file, reader, writer = rfs.InodeID(5), rfs.SessionID(1), rfs.SessionID(2)
	g := &grants{store: new(store), sessions: new(sessions), lapses: new(lapses), opens: map[rfs.InodeID]map[rfs.SessionID]*open{}, tallies: map[rfs.InodeID]tally{}}
	tx := newTx(nil, HalfA, 0)
	recalled := func(want ...Grant) {
		t.Helper()
		if got, _, _ := g.PendingRecalls(file); !slices.Equal(got, want) {
			t.Fatalf("recalls %+v, want %+v", got, want)
		}
	}
	tx.index = 7
	g.addOpener(tx, reader, file, attr.OpenRead, new(metapb.OpenResult))
	recalled()
	tx.index = 8
	g.addOpener(tx, writer, file, attr.OpenWrite, new(metapb.OpenResult))
	recalled(Grant{Session: reader, Mode: attr.CacheNone, Index: 7})
	g.lower(tx, reader, &metapb.RecallDone{Inode: uint64(file), At: 6}) // the answer to an older recall
	recalled(Grant{Session: reader, Mode: attr.CacheNone, Index: 7})
	g.lower(tx, reader, &metapb.RecallDone{Inode: uint64(file), At: 8})
	recalled()
	closeAll := func(id rfs.SessionID) (last bool) {
		o := g.opens[file][id]
		o.readers, o.writers = 0, 0
		return g.closed(tx, id, file, o)
	}
	if closeAll(reader) || !g.MayRegain(file, writer) {
		t.Fatal("the writer does not get its cache back when the reader has closed the file")
	}
	if !closeAll(writer) {
		t.Fatal("the last close is not reported")
	}
}
