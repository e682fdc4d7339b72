package cache

import (
	"testing"
	"testing/synctest"
)

// Readers with long reads use their memory of Memory.Streams up to the end of a long file.
func TestLongReadsKeepTheirMemoryToTheEnd(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		const stripes = longWay + 1
		readers := newReaders(t, o, 16)
		for off := int64(0); off < stripes*stripeSize; off += stripeSize / 4 {
			for i, r := range readers {
				r.run.long = true
				r.Advance(off, stripeSize/4, stripes*stripeSize, true)
				if synctest.Wait(); r.find(off).failed() {
					t.Fatalf("reader %d lacks the stripe at %d", i, off)
				}
			}
		}
	})
}
