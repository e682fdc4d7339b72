package stripeio

import (
	"bytes"
	"testing"
)

// A copy takes the memory of the one that it displaces, and never that of one that stays.
func TestCopiesUseTheirMemoryAgain(t *testing.T) {
	const n, kept = 1000, 4
	s, buffers := sentCopies{limit: kept * (n + copyOverhead)}, map[*byte]bool{}
	for i := range 100 {
		c := &Copy{stripe: uint32(i), payload: append(s.memory(n-i), bytes.Repeat([]byte{byte(i)}, n-i)...)}
		buffers[&c.payload[0]] = true
		s.add(c)
		for _, c := range s.list {
			if bytes.Count(c.payload, []byte{byte(c.stripe)}) != len(c.payload) {
				t.Fatalf("copy %d has overwritten copy %d", i, c.stripe)
			}
		}
	}
	if len(buffers) != kept || len(s.list) != kept {
		t.Errorf("%d buffers for %d copies, want %d of each", len(buffers), len(s.list), kept)
	}
}
