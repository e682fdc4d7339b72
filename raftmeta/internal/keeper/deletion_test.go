package keeper

import (
	"slices"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
)

// All targets get one list where that is shorter than a list for each, and where nobody knows which stripes a file
// has.
func TestListsOfRemovedFiles(t *testing.T) {
	const targets = 100
	m := &placement.Map{Version: placement.Newest, Targets: make([]placement.Target, targets)}
	var runs []deleteRun
	for i := range m.Targets {
		m.Targets[i] = placement.Target{ID: rfs.UUID{1, byte(i)}, Node: rfs.UUID{2, byte(i)}, Capacity: 1 << 40, State: placement.Up}
		runs = append(runs, deleteRun{target: m.Targets[i].ID})
	}
	m.Index()
	m = metatest.Must[*placement.Map](t)(placement.AddPool(m, "p", placement.Scheme{K: 4, M: 2}, 0, 0, 256))
	files := func(n int, apart rfs.InodeID, stripes uint8) (fs []state.Purge) {
		for i := range n {
			fs = append(fs, state.Purge{Inode: 1 + rfs.InodeID(i)*apart, Layout: m.Pools[0].Layout(rfs.SlotID(i * 7 % 256)), Stripes: stripes})
		}
		return fs
	}
	for _, c := range []struct {
		what        string
		files       []state.Purge
		shared, own int // files in the list of all targets, and targets with a list of their own
	}{
		{"a file", files(1, 1, 1), 0, 6},
		{"a file of which nothing is known", files(1, 1, 0), 1, 0},
		{"a whole tree", files(20_000, 1, 1), 20_000, 0},
		{"files here and there", files(20_000, 1000, 1), 0, targets},
		{"files here and there, and long ones", append(files(20_000, 1000, 1), files(100, 999, 0)...), 100, targets},
	} {
		b := new(removedFiles)
		b.divide(m, c.files, runs)
		shared, heard := 0, map[rfs.TargetID]map[rfs.InodeID]bool{}
		for _, l := range b.lists {
			for r := range l.From(0) {
				shared += int(r.End - r.First)
			}
		}
		for _, run := range runs {
			heard[run.target] = map[rfs.InodeID]bool{}
			for _, l := range append(slices.Clone(b.lists), b.own[run.target]...) {
				for r := range l.From(0) {
					for ino := r.First; ino < r.End; ino++ {
						heard[run.target][ino] = true
					}
				}
			}
		}
		if shared != c.shared || len(b.own) != c.own {
			t.Errorf("%s: all targets hear of %d files, and %d have lists of their own; want %d and %d", c.what, shared, len(b.own), c.shared, c.own)
		}
		for _, f := range c.files {
			for id := range placement.MembersOf(f.Slots(m)) {
				if !heard[id][f.Inode] {
					t.Fatalf("%s: target %v does not hear of %v", c.what, id, f.Inode)
				}
			}
		}
	}
	one, b := files(1, 1, 1), new(removedFiles)
	i := slices.IndexFunc(runs, func(run deleteRun) bool { return !one[0].Slots(m)[0].Names(run.target) })
	runs[i].wasDown = true
	if b.divide(m, one, runs); len(b.own) != 7 || b.own[runs[i].target] == nil {
		t.Errorf("%d targets hear of a file, want its six and one that was down", len(b.own))
	}
}
