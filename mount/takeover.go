package mount

import (
	"cmp"
	"context"
	"net"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/handover"
	"rfs/mount/internal/journal"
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
	return i != nil && !pause.IsOver(i.serves) && i.dropped[ino]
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
	if err := s.inherit(fds.Get(state.Device.FD), &state.Device, nil); err != nil {
		return nil, err
	}
	requests, err := s.accept(ctx, conn, &state, fds)
	if err != nil {
		s.fs.c.Withdraw()
		s.fs.close()
		return nil, err
	}
	for _, r := range requests {
		s.dev.requests.Keep(r)
	}
	unshare := s.fs.records.shareWith(state.Client.Session, state.Client.Nonce)
	go s.guards()                     // the predecessor's have ended
	_ = conn.SetDeadline(time.Time{}) // nothing but the predecessor ends this wait
	var left handover.Answer
	if _, err := handover.Receive(context.WithoutCancel(ctx), conn, &left); err != nil || left.Error != "" {
		s.cfg.Log.Warn("the old process has left its session to this one", "err", s.fs.c.EndExporter(ctx, &state.Client))
	}
	unshare()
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
	go s.fs.pins.causeProbe()
	return s, nil
}

// inherit is assemble for the device of another process.
func (s *Server) inherit(fd int, x *handover.Device, j *journal.Journal) error {
	err := s.assemble(j, func(protocol *fuse.ProtocolServer) (*device, error) { return inheritDevice(fd, x, protocol, &s.cfg) })
	if err == nil {
		s.fs.pins.own.dir = x.OwnDir
		s.setDevice(x.Number)
	}
	return err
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
