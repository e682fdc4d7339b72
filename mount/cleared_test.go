package mount

import (
	"testing"

	"rfs"
)

// A WRITE ends at the kernel's size, before the file does. The next one has zeros there, and comes before the drop.
func TestZerosAfterAShortWriteBack(t *testing.T) {
	const old, size = 100, 2100
	for name, c := range map[string]struct {
		copies *copies
		hidden bool
	}{"Linux 6.17": {nil, true}, "Linux 6.1": {new(copies), false}} {
		ps := pages{copies: c.copies, noteDrop: func(rfs.InodeID) {}, drop: func(uint64, int64, int64) { <-t.Context().Done() }}
		var f keptFile
		ps.noteCleared(&f, 7, old, size)
		was := f.cleared.mask(nil, make([]byte, size), 0)
		if hidden := was != nil && was[old] == 0; hidden != c.hidden {
			t.Errorf("%s: the zeros count as no change: %v, want %v", name, hidden, c.hidden)
		}
	}
}
