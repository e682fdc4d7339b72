package resume_test

import (
	"testing"
	"testing/synctest"

	"rfs/client"
)

// A handle that has only read comes back as a reader, and can still write. One that has written comes back with its
// bytes.
func TestHandlesThatReadFirstComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flags = client.OpenRead | client.OpenWrite | client.OpenReadFirst
		s := newScene(t)
		a, b := s.create("a", "old"), s.create("b", "old")
		s.ok(a.Close(s.ctx))
		s.ok(b.Close(s.ctx))
		reader, writer := s.open(s.here, a, flags), s.open(s.here, b, flags)
		s.has(reader, "old")
		s.write(writer, "new", 0)
		cut := s.cable.cut(all)
		s.expire()
		close(cut.over)
		s.has(reader, "old")
		s.has(writer, "new")
		s.has(s.open(s.others, b, flags), "new")
		other := s.open(s.others, a, flags)
		if s.has(other, "old"); other.Shared() {
			t.Error("the reader has come back as a writer")
		}
		s.write(reader, "new", 0)
		s.has(other, "new")
	})
}
