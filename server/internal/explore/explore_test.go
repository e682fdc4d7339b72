package explore

import (
	"flag"
	"fmt"
	"testing"

	"rfs/placement"
)

var (
	more = flag.Int("more", 0, "allow so many more faults in each search")
	wide = flag.Bool("wide", false, "also run the searches that are too long for the gate")
)

// docs/internals/testing.md has these bounds, too.
func TestNoSyncedWriteIsLost(t *testing.T) {
	for _, b := range []bounds{
		{1, 1, 0, []kind{overlay, full}, allKinds, 2},
		{1, 1, 1, []kind{overlay}, allKinds, 2},
		{1, 2, 1, []kind{overlay}, deaths, 2},
		{2, 1, 0, []kind{overlay, fold}, allKinds, 1},
		{2, 1, 1, []kind{full}, allKinds, 1},
		{2, 1, 2, nil, drains, 4},
		{2, 2, 0, []kind{full}, allKinds, 1},
		{2, 2, 0, []kind{overlay}, crashes | deaths, 3},
		{2, 2, 1, []kind{overlay}, deaths, 2},
		{2, 2, 2, []kind{overlay}, 0, 2},
		{2, 1, 1, []kind{first}, crashes, 2},
		{2, 2, 1, []kind{first}, crashes, 2},
		{2, 3, 0, []kind{overlay}, crashes | deaths, 2},
		{3, 1, 0, []kind{full}, powerCuts | deaths, 2},
		{3, 1, 0, []kind{overlay, fold}, allKinds, 1},
		{4, 2, 0, []kind{overlay}, allKinds, 1},
		{4, 2, 1, []kind{overlay}, 0, 2},
		{4, 2, 0, []kind{overlay}, deaths, 2},
		{2, 3, 0, []kind{overlay}, deaths, 3},
		{2, 1, 0, []kind{overlay, full}, crashes, 1},
	} {
		b.explore(t, placement.Newest)
	}
}

func TestWideStripes(t *testing.T) {
	if !*wide {
		t.Skip("the part search-wide runs them")
	}
	for _, b := range []bounds{
		{2, 3, 0, []kind{trim}, allKinds, 1},
		{2, 3, 0, []kind{overlay, fold}, crashes, 1},
		{2, 3, 0, []kind{overlay, full}, 0, 1},
		{4, 2, 0, []kind{overlay, fold}, crashes, 1},
		{4, 2, 0, []kind{overlay, full}, 0, 1},
		{4, 2, 0, []kind{full}, powerCuts, 1},
		{2, 3, 1, []kind{overlay}, allKinds, 1},
	} {
		b.explore(t, placement.Newest)
	}
}

// Holders that have no version in common lose a stripe only with a third fault.
func TestWideChoiceOfFaults(t *testing.T) {
	if !*wide {
		t.Skip("the part search-wide runs them")
	}
	moves, folds := bounds{2, 1, 1, []kind{full}, crashes | deaths, 3}, bounds{2, 1, 0, []kind{overlay, fold}, crashes | deaths, 3}
	syncsAlone.wantFound(t, moves)
	dropsFolds.wantFound(t, folds)
	for _, b := range []bounds{moves, folds, {2, 1, 0, []kind{full, full}, crashes | deaths, 3}, {2, 1, 1, []kind{full}, crashes | drains, 3}} {
		b.explore(t, placement.Newest)
	}
}

func TestWideBadBlocks(t *testing.T) {
	if !*wide {
		t.Skip("the part search-wide runs them")
	}
	small := bounds{2, 1, 0, []kind{overlay}, allKinds | badBlocks, 3}
	anyHolder.wantFound(t, small)
	for _, b := range []bounds{
		small,
		{1, 1, 1, []kind{overlay}, allKinds | badBlocks, 2},
		{2, 1, 0, []kind{overlay, fold}, allKinds | badBlocks, 2},
		{2, 1, 1, []kind{full}, allKinds | badBlocks, 1},
		{2, 2, 0, []kind{full}, allKinds | badBlocks, 1},
		{4, 2, 0, []kind{overlay}, allKinds | badBlocks, 1},
	} {
		b.explore(t, placement.Newest)
	}
}

func TestNoTruncationIsLost(t *testing.T) {
	for _, b := range []bounds{
		{1, 1, 1, []kind{trim}, allKinds, 3},
		{1, 2, 0, []kind{trim}, crashes, 4},
		{1, 1, 0, []kind{trim, overlay}, allKinds, 2},
		{2, 1, 0, []kind{overlay, trim}, allKinds, 2},
		{2, 2, 0, []kind{trim}, crashes, 2},
		{4, 2, 0, []kind{overlay, trim}, 0, 2},
	} {
		b.explore(t, placement.Newest)
	}
}

// With more faults no holder may be left to vouch for a write, and then the floor wins.
func TestACopiedFloorCostsNoSyncedWrite(t *testing.T) {
	for _, b := range []bounds{
		{1, 1, 1, []kind{overlay}, allKinds | strangeFloors, 1},
		{2, 1, 0, []kind{overlay, fold}, allKinds | strangeFloors, 1},
		{2, 2, 0, []kind{overlay}, crashes | strangeFloors, 2},
	} {
		b.explore(t, placement.Newest)
	}
}

// A cluster that is not upgraded has no holders, and cannot declare a disk lost.
func TestNoSyncedWriteIsLostBeforeTheUpgrade(t *testing.T) {
	bounds{2, 1, 2, nil, drains, 4}.explore(t, placement.Version8)
	bounds{2, 2, 0, []kind{overlay}, crashes, 3}.explore(t, placement.Version8)
}

func (b bounds) explore(t *testing.T, v placement.Version) {
	b.most += *more
	t.Run(fmt.Sprintf("%d+%d,spares=%d,%v,faults=%d", b.k, b.parity, b.spares, b.script, b.most), func(t *testing.T) {
		x := search{bounds: b, version: v}
		if err := x.run(); err != nil {
			t.Error(err)
		}
		t.Logf("%d states, %d steps", x.states, x.steps)
	})
}
