package invariants

import (
	"bytes"
	"testing"
)

func TestOnlyABorrowedBufferIsSpoiled(t *testing.T) {
	callers := []byte("of a caller")
	b := Borrow(callers)
	Spoil(b)
	want := []byte("of a caller")
	if !bytes.Equal(callers, want) {
		t.Errorf("the caller's buffer has %q", callers)
	}
	if Enabled {
		want = bytes.Repeat([]byte{spoiled}, len(want))
	}
	if !bytes.Equal(b, want) {
		t.Errorf("the borrowed buffer has %q, want %q", b, want)
	}
}
