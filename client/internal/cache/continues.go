package cache

// Continues reports whether Advance would read ahead for a short read of n bytes at off.
func (s *Stream) Continues(off int64, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.file.cache.cfg.ReadAhead >= 0 && max(off-s.next, s.next-off) <= jump && s.run+n >= streamRun
}
