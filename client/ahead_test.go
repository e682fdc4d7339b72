package client

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// A program reads long pieces of more files than there is memory to read ahead. No read waits for memory that the
// other files hold.
func TestReadAheadWithLittleMemory(t *testing.T) {
	const size, piece = 4 << 20, 1 << 20
	for seed := range testseed.Steps[uint64](1, 20) {
		synctest.Test(t, func(t *testing.T) {
			c := newModel(t, 4, 2, 64<<10, 16<<10, 12)
			for _, s := range c.Stores {
				s.Take(wire.OpRead, fast)
			}
			fs := c.client(Config{Memory: 8 << 20})
			data := randomBytes(seed, size)
			var files []*File
			for i := range 8 {
				f := create(t, fs, fmt.Sprint(i))
				write(t, f, data, 0)
				syncFile(t, f)
				files = append(files, f)
			}
			random, p := rand.New(rand.NewPCG(seed, 0)), make([]byte, piece)
			for range testseed.Steps(150, 300) {
				off := random.Int64N(size - piece)
				if _, err := files[random.IntN(len(files))].ReadAt(t.Context(), p, off); err != nil || !bytes.Equal(p, data[off:off+piece]) {
					t.Errorf("seed %d: a read at %d: %v", seed, off, err)
				}
			}
		})
	}
}
