package bloom

import "testing"

func TestSet(t *testing.T) {
	const n = 100000
	for what, hash := range map[string]func(i int) uint64{
		"numbers":   func(i int) uint64 { return uint64(i) },
		"high bits": func(i int) uint64 { return uint64(i) << 40 },
	} {
		s := New(n / 3)
		if !s.Lacks(0) {
			t.Error("an empty set does not lack 0")
		}
		for i := range n {
			s.Add(hash(i))
		}
		wrong := 0
		for i := range n {
			if s.Lacks(hash(i)) {
				t.Fatalf("%s: the set lacks member %d", what, i)
			}
			if !s.Lacks(hash(n + i)) {
				wrong++
			}
		}
		if wrong > n/20 {
			t.Errorf("%s: %d of %d others pass for members", what, wrong, n)
		}
		if len(s.parts) != 2 || s.Capacity() < n || s.Capacity() > 2*n {
			t.Errorf("%s: %d parts have room for %d", what, len(s.parts), s.Capacity())
		}
	}
	if (*Set)(nil).Lacks(1) {
		t.Error("no set lacks something")
	}
}

func BenchmarkLacks(b *testing.B) {
	s := New(1 << 20)
	for i := range uint64(1 << 20) {
		s.Add(i)
	}
	for i := uint64(0); b.Loop(); i++ {
		s.Lacks(i << 20)
	}
}
