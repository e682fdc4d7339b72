package placement

// CanSync reports whether the writes to s count as durable once its live targets have flushed.
func (m *Map) CanSync(p *Pool, s *Slot) bool {
	n := 0
	for i := range s.Members {
		if m.Whole(s, i) {
			n++
		}
	}
	return n >= int(p.Scheme.K)
}
