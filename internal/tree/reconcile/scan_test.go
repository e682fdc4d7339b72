package reconcile

import (
	"errors"
	"testing"

	"rfs/internal/tree/hashtree"
	"rfs/raftmeta/attr"
)

// Otherwise the zeros of a salvaged file would replace the other side's good copy.
func TestOtherBytesWithTheSameTimesAreNoEdit(t *testing.T) {
	var old node
	old.Mode, old.Sum = attr.TypeFile, [32]byte{1}
	for ctime, want := range []error{errNoEdit, nil} {
		var failed error
		sc, e := Scanner{Failed: func(_ hashtree.Path, err error) { failed = err }}, old.Entry
		e.Sum, e.Ctime = [32]byte{2}, int64(ctime)
		if n := sc.name(t.Context(), nil, &e, &old, 1); !errors.Is(failed, want) || (n == &old) != (want != nil) {
			t.Errorf("with the ctime %d the scan finds %+v: %v", ctime, n, failed)
		}
	}
}
