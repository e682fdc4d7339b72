package arena

import (
	"testing"

	"rfs/transport"
)

func TestTrim(t *testing.T) {
	a := newArena(t, 5*chunkSize)
	fill := func() (all []transport.Buf) {
		for range 5 * chunkSize / MaxClass {
			b := get(t, a, MaxClass)
			b.Bytes()[0] = 1
			all = append(all, b)
		}
		return all
	}
	release := func(all []transport.Buf) {
		for _, b := range all {
			b.Release()
		}
	}
	trim := func(keep, want int64, why string) {
		t.Helper()
		if err := a.Trim(keep * chunkSize); err != nil || a.Stats().Mapped != want*chunkSize {
			t.Fatalf("%s: %d bytes are mapped, want %d chunks; %v", why, a.Stats().Mapped, want, err)
		}
	}
	all := fill()
	last := all[len(all)-1]
	release(all[:len(all)-1])
	trim(0, 5, "all were used since the last call")
	trim(3, 3, "the limit")
	trim(0, 1, "one has a buffer")
	if last.Bytes()[0] != 1 {
		t.Error("the buffer has changed")
	}
	last.Release()
	trim(0, 1, "the buffer was in use since the last call")
	trim(0, 0, "all are idle")

	release(fill())
	a.Chunks(func([]byte) {})
	trim(0, 5, "all were used again")
	trim(0, 5, "a device has them")
}
