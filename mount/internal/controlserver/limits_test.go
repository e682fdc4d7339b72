package controlserver

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/raftmeta/attr"
)

// stuck is a cache and a client whose slow calls end only with their callers.
type stuck struct {
	control.Files
	onlyFile
	calls atomic.Int32
}

func (s *stuck) Getattr(_ context.Context, ino rfs.InodeID) (attr.Attr, error) {
	return attr.Attr{Inode: ino, Mode: map[rfs.InodeID]uint32{1: attr.TypeDir, 2: attr.TypeFile}[ino] | 0o755}, nil
}

func (s *stuck) Lookup(ctx context.Context, _ rfs.InodeID, _ string) (attr.Attr, error) {
	_, err := s.Warm(ctx, 0, 0, 0)
	return attr.Attr{}, err
}

func (s *stuck) Warm(ctx context.Context, _ rfs.InodeID, _, _ int64) (int64, error) {
	s.calls.Add(1)
	<-ctx.Done()
	return 0, ctx.Err()
}

// Few of a thousand requests are at work. Bulk work holds no others up, and killed callers release their share of the
// limits.
func TestAThousandRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(stuck)
		d := &Server{files: s, cache: s, meta: struct{ Meta }{}, limiters: newLimiters()}
		for range 2 {
			ctx, kill := context.WithCancel(t.Context())
			var callers sync.WaitGroup
			send := func(ino rfs.InodeID, message string, want int32) {
				for range 1000 {
					callers.Go(func() { _, _ = d.Answer(ctx, 0, ino, []byte(message), nil, func() {}) })
				}
				synctest.Wait()
				if n := s.calls.Swap(0); n != want {
					t.Errorf("%s: %d at work, want %d", message, n, want)
				}
			}
			send(2, `{"Request":"cache warm","Args":{}}`, bulkLimit)
			send(1, `{"Request":"cache","Below":["eA=="],"Args":{}}`, userLimit)
			kill()
			callers.Wait()
		}
	})
}
