package stripebuf

import (
	"slices"
	"sort"

	"rfs"
	"rfs/transport"
)

// A Shard is the part of a Buffer on one data shard. Its memory consists of windows onto the shard, which cover all
// dirty bytes. Sequential writes share one growing window. Scattered writes get a small window each, so that many of
// them fit in memory.
type Shard struct {
	windows []window // in order, disjoint, not empty
	Dirty   Extents[uint32]
}

// A window is memory for the bytes of a shard starting at base. Its size is a power-of-two number of blocks.
type window struct {
	buf  transport.Buf
	base uint32
}

// heap is the memory of a window that the transport cannot send in place.
type heap []byte

func (h heap) Bytes() []byte { return h }
func (heap) Retain()         {}
func (heap) Release()        {}

func (w *window) end() uint32 { return w.base + uint32(len(w.buf.Bytes())) }

// first returns the index of the first window that ends after off.
func (s *Shard) first(off uint32) int {
	return sort.Search(len(s.windows), func(i int) bool { return s.windows[i].end() > off })
}

// windowOf returns the window that contains [off, end), or nil.
func (s *Shard) windowOf(off, end uint32) *window {
	if i := s.first(off); i < len(s.windows) && s.windows[i].base <= off && end <= s.windows[i].end() {
		return &s.windows[i]
	}
	return nil
}

// Has reports whether a single window contains [off, end).
func (s *Shard) Has(off, end uint32) bool { return s.windowOf(off, end) != nil }

// InPlace returns the arena memory that has all of [off, end), and the offset of these bytes in it. It returns nil if
// no single window has them.
func (s *Shard) InPlace(off, end uint32) (buf transport.Buf, at int) {
	if w := s.windowOf(off, end); w != nil {
		if _, onHeap := w.buf.(heap); !onHeap {
			return w.buf, int(off - w.base)
		}
	}
	return nil, 0
}

// Contiguous reports whether the shard's memory is at most one window, which begins at 0.
func (s *Shard) Contiguous() bool {
	return len(s.windows) == 0 || len(s.windows) == 1 && s.windows[0].base == 0
}

// Fill gives an empty shard the memory for its first n bytes, and makes these dirty.
func (s *Shard) Fill(buf transport.Buf, n uint32) {
	s.AddWindow(buf, 0)
	s.Dirty.Add(0, n)
}

// Bytes returns the bytes [off, end) of the shard, which lie in one window.
func (s *Shard) Bytes(off, end uint32) []byte {
	w := s.windowOf(off, end)
	return w.buf.Bytes()[off-w.base : end-w.base]
}

// Read copies [off, off+len(p)) of the shard to p. Windows must cover that range.
func (s *Shard) Read(p []byte, off uint32) {
	for i := s.first(off); len(p) > 0; i++ {
		w := &s.windows[i]
		n := copy(p, w.buf.Bytes()[off-w.base:])
		p, off = p[n:], off+uint32(n)
	}
}

// WindowFor returns the window that the shard needs for [off, end). That is an existing window if one contains the
// range. It is the whole shard for a long write, or if the windows would cover more than half the shard. Otherwise it
// is a new window. A new window absorbs the windows that it touches, and is at least four times as large as each, so
// that growing copies few bytes.
func (s *Shard) WindowFor(off, end, unit uint32, long bool) (base, size uint32) {
	if w := s.windowOf(off, end); w != nil {
		return w.base, w.end() - w.base
	}
	if long {
		return 0, unit
	}
	base, end = off/rfs.BlockSize*rfs.BlockSize, (end+rfs.BlockSize-1)/rfs.BlockSize*rfs.BlockSize
	size = rfs.BlockSize
	all := uint32(0)
	for i := range s.windows {
		w := &s.windows[i]
		all += w.end() - w.base
		if w.base <= end && base <= w.end() {
			base, end = min(base, w.base), max(end, w.end())
			size = max(size, 4*(w.end()-w.base))
		}
	}
	for again := true; again; { // grow the window until it fully contains every window that it overlaps
		for base+size < end {
			size *= 2
		}
		if all+size > unit/2 {
			return 0, unit
		}
		base = min(base, unit-size)
		again = false
		for i := range s.windows {
			if w := &s.windows[i]; w.base < base+size && base < w.end() && (w.base < base || w.end() > base+size) {
				base, end, again = min(base, w.base), max(end, w.end()), true
			}
		}
	}
	return base, size
}

// AddWindow gives the shard a window, which takes over the bytes of the windows that lie in it.
func (s *Shard) AddWindow(buf transport.Buf, base uint32) {
	w := window{buf, base}
	from := s.first(base)
	to := from
	for ; to < len(s.windows) && s.windows[to].base < w.end(); to++ {
		old := &s.windows[to]
		for i := s.Dirty.Find(old.base); i < len(s.Dirty) && s.Dirty[i].Off < old.end(); i++ {
			off, end := max(old.base, s.Dirty[i].Off), min(old.end(), s.Dirty[i].End)
			if off < end {
				copy(buf.Bytes()[off-base:end-base], old.buf.Bytes()[off-old.base:])
			}
		}
		old.buf.Release()
	}
	s.windows = slices.Replace(s.windows, from, to, w)
}

// drop gives the memory back.
func (s *Shard) drop() {
	for i := range s.windows {
		s.windows[i].buf.Release()
	}
	clear(s.windows)
	s.windows, s.Dirty = s.windows[:0], s.Dirty[:0]
}
