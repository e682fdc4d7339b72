package cache

// Pins are the buffers that a stripe had when a read began, older first. The targets may not have their bytes yet when
// they answer the read.
type Pins [2]*Buffer

// Pin begins a read of p from offset in of a stripe. If one buffer has all these bytes, Pin copies them, and the read
// is done. Otherwise Overlay must follow.
func (f *File) Pin(stripe uint32, in int64, p []byte) (pins Pins, done bool) {
	pins = Pins{f.inFlight[stripe], f.Dirty(stripe)}
	for i, b := range pins {
		if b != nil && b.Covers(in, len(p)) {
			overlay(pins[i:], in, p)
			return Pins{}, true
		}
	}
	for _, b := range pins {
		if b != nil {
			b.pins++
		}
	}
	return pins, false
}

// Overlay ends a read. It lays the pinned buffers over the bytes from the targets in p, and then the bytes that became
// dirty meanwhile. It reports whether a pinned buffer with bytes of a finished write has landed: another client may
// have written there after that.
func (f *File) Overlay(pins Pins, stripe uint32, in int64, p []byte) (landed bool) {
	now := Pins{f.inFlight[stripe], f.Dirty(stripe)}
	overlay(pins[:], in, p)
	overlay(now[:], in, p)
	for _, b := range pins {
		if b != nil {
			landed = landed || b.mustKeep && b != now[0] && b != now[1]
			b.unpin()
		}
	}
	return landed
}

func overlay(buffers []*Buffer, in int64, p []byte) {
	for _, b := range buffers {
		if b != nil {
			b.Overlay(p, in)
		}
	}
}
