package client_test

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/internal/simnet"
)

// column reads 100 bytes of each row from first up to end, and returns how many of these reads needed no fetch of
// their own.
func (s *batchScene) column(first, end int) (hits int64) {
	s.Helper()
	before, p := s.fs.Stats().ReadAheadHits, make([]byte, 100)
	for off := first * rowBytes; off < end*rowBytes; off += rowBytes {
		if _, err := s.f.ReadAt(s.Context(), p, int64(off)); err != nil || !bytes.Equal(p, s.want[off:][:len(p)]) {
			s.Fatalf("the bytes at %d are wrong: %v", off, err)
		}
	}
	return s.fs.Stats().ReadAheadHits - before
}

const rowBytes = 16_500

func TestAColumnIsReadInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{})
		if hits, read := s.column(0, 33), s.fs.Stats().BytesRead; hits != 30 || read != 3300 {
			t.Errorf("%d hits and %d bytes read, want 30 and 3300", hits, read)
		}
	})
}

func TestChangesReachAColumnThatWasFetched(t *testing.T) {
	const at = 20*rowBytes + 10
	write := func(s *batchScene, f *client.File) {
		s.want[at]++
		writeAt(s.T, f, s.want[at:at+1], at)
	}
	other := func(s *batchScene) *client.File {
		return openPath(s.T, newClientWith(s.T, s.d, client.Config{}), "/f", client.OpenWrite)
	}
	cut := func(s *batchScene, f *client.File) {
		clear(s.want[at:])
		for _, size := range []int{at, len(s.want)} {
			if err := f.Truncate(s.Context(), int64(size)); err != nil {
				s.Fatal(err)
			}
		}
	}
	for name, change := range map[string]func(*batchScene){
		"a dirty byte":                func(s *batchScene) { write(s, s.f) },
		"a synced byte":               func(s *batchScene) { write(s, s.f); mustSync(s.T, s.f); time.Sleep(time.Second) },
		"a truncation":                func(s *batchScene) { cut(s, s.f) },
		"another client's byte":       func(s *batchScene) { write(s, other(s)) },
		"another client's truncation": func(s *batchScene) { cut(s, other(s)) },
	} {
		simnet.Run(t, name, func(t *testing.T) {
			s := newBatchScene(t, client.Config{})
			if hits := s.column(0, 18); hits != 15 {
				t.Fatalf("%d hits, want 15", hits)
			}
			change(s)
			s.column(18, 33)
		})
	}
}
