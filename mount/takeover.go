package mount

import (
	"cmp"
	"context"
	"io"
	"net"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/internal/handover"
)

// An inheritance is what a successor needs until it serves.
type inheritance struct {
	serves chan struct{} // closed when the predecessor has let go
	// dropped has the files of which the kernel has no pages. A drop would wait for their held READs, while the
	// successor's own opens wait for that recall.
	dropped map[rfs.InodeID]bool
}

// hasNoPages reports whether a recall has nothing to drop. i is nil for a new mount.
func (i *inheritance) hasNoPages(ino rfs.InodeID) bool {
	return i != nil && !isClosed(i.serves) && i.dropped[ino]
}

// TakeOver is Mount for a mount whose process calls HandOver at the other end of conn. cfg must describe that mount.
// After an error, the caller closes Config.FS, sends the error as its answer, and exits. It is meant for rfs's own
// command.
func TakeOver(ctx context.Context, cfg Config, conn *net.UnixConn) (*Server, error) {
	var state handover.State
	fds, err := handover.Receive(ctx, conn, &state)
	if err != nil {
		return nil, err
	}
	in := &inheritance{serves: make(chan struct{}), dropped: map[rfs.InodeID]bool{}}
	for _, p := range state.Pages {
		in.dropped[p.Inode] = p.Dropped
	}
	s := &Server{cfg: cfg.withDefaults(), point: cfg.Point, inherited: in}
	err = s.assemble(func(protocol *fuse.ProtocolServer) (*device, error) {
		return inheritDevice(fds.Get(state.Device.FD), &state.Device, protocol, &s.cfg)
	})
	if err != nil {
		return nil, err
	}
	s.fs.pins.own.dir = state.Device.OwnDir
	s.setDevice(state.Device.Number)
	requests, err := s.accept(ctx, conn, &state, fds)
	if err != nil {
		s.fs.c.Withdraw()
		s.fs.close()
		return nil, err
	}
	_ = conn.SetDeadline(time.Time{}) // nothing but the predecessor ends this wait
	_, _ = io.Copy(io.Discard, conn)
	close(in.serves)
	s.fs.importRetries(&state)
	s.fs.pins.Resume()
	// The predecessor has not yet dropped these pages if another client has just begun to write.
	for _, ino := range s.fs.openFiles(func(f *file) bool { return f.Shared() && !in.dropped[f.Inode()] }) {
		s.fs.pages.startDrop(ino)
	}
	s.dev.replay(requests)
	s.start()
	s.fs.rings.hub.Resume()
	return s, nil
}

// accept takes the state and the held requests, and confirms each.
func (s *Server) accept(ctx context.Context, conn *net.UnixConn, state *handover.State, fds handover.Descriptors) ([][]byte, error) {
	if err := s.fs.importTables(ctx, state, fds); err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	if err := handover.Send(ctx, conn, handover.Answer{}, nil); err != nil {
		return nil, err
	}
	var requests handover.Requests
	if _, err := handover.Receive(ctx, conn, &requests); err != nil {
		return nil, err
	}
	return requests.All, handover.Send(context.WithoutCancel(ctx), conn, handover.Answer{}, nil)
}
