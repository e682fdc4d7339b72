package keeper

import (
	"fmt"
	"testing"

	"rfs"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

func TestMerge(t *testing.T) {
	pack := func(id rfs.InodeID, slot rfs.SlotID) state.SparsePack {
		return state.SparsePack{Pack: id, Layout: rfs.Layout{Start: slot, K: 5, Cell: 1}, Files: []state.PackedFile{
			{Inode: 3 * id, Off: 0, Size: 1}, {Inode: 3*id + 1, Off: 1, Size: 1}, {Inode: 3*id + 2, Off: 4, Size: 1},
		}}
	}
	got := ""
	for _, r := range merge([]state.SparsePack{pack(1, 0), pack(2, 1), pack(3, 0), pack(4, 0), pack(mergedSpan, 0)}) {
		op, q, _ := requestsFor(r)
		sent := wire.AppendRepack(nil, &q)
		q, err := wire.DecodeRepack(sent)
		got += fmt.Sprintln(op.GetPack(), q.Parts, q.From, err)
		if _, err := wire.DecodeRepack(sent[:len(sent)-1]); err == nil {
			t.Error("a short REPACK is accepted")
		}
	}
	const want = `1 [{0 2} {4 1} {0 2}] [1 1 3] <nil>
3 [{4 1} {0 2} {4 1}] [3 4 4] <nil>
65536 [{0 2} {4 1}] [] <nil>
2 [{0 2} {4 1}] [] <nil>
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
