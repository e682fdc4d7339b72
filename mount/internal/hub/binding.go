package hub

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
)

// A File is a file that the kernel has open. A type implements it by embedding Bindings.
type File interface{ bindings() *Bindings }

// Bindings holds the ids by which sessions refer to an open file. The zero value is ready to use.
type Bindings struct {
	mu   sync.Mutex
	list []*binding // a binding stays here until its last request has ended
}

// A binding gives an open file an id within one session.
type binding struct {
	of    *session
	id    uint32
	file  File
	ended bool          // no request may begin; guarded by session.mu
	users atomic.Int32  // refcount: one per request, plus one until the binding ends
	idle  chan struct{} // closed when users reaches 0
}

func (bs *Bindings) bindings() *Bindings { return bs }

func (bs *Bindings) bind(s *session, f File) (uint32, error) {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files == nil {
		return 0, unix.ENOKEY
	}
	if i := slices.IndexFunc(bs.list, func(b *binding) bool { return b.of == s && !b.ended }); i >= 0 {
		return bs.list[i].id, nil
	}
	id, err := s.number()
	if err != nil {
		return 0, err
	}
	bs.add(s, id, f)
	return id, nil
}

// add makes a binding. The mu of both is held, or they are not in use yet.
func (bs *Bindings) add(s *session, id uint32, f File) {
	b := &binding{of: s, id: id, file: f, idle: make(chan struct{})}
	b.users.Store(1)
	bs.list, s.files[id] = append(bs.list, b), b
}

// Unbind ends the file's bindings, and waits for their requests. Requests that are still queued in a ring will get
// ring.Unbound.
func (bs *Bindings) Unbind(ctx context.Context) error {
	bs.mu.Lock()
	list := slices.Clone(bs.list)
	bs.mu.Unlock()
	return unbind(ctx, list)
}

func unbind(ctx context.Context, list []*binding) error {
	for _, b := range list {
		b.end()
	}
	for _, b := range list {
		if b.users.Load() == 0 { // avoid ctx.Done, which would wake another worker of the mount
			continue
		}
		if err := pause.Await(ctx, b.idle); err != nil {
			return err
		}
	}
	return nil
}

func (b *binding) end() {
	b.of.mu.Lock()
	was := b.ended
	b.ended = true
	b.of.mu.Unlock()
	if !was {
		b.release()
	}
}

func (b *binding) release() {
	if b.users.Add(-1) > 0 {
		return
	}
	bs := b.file.bindings()
	bs.mu.Lock()
	defer bs.mu.Unlock()
	bs.list = slices.DeleteFunc(bs.list, func(x *binding) bool { return x == b })
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	delete(b.of.files, b.id)
	close(b.idle)
}
