package mount

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs/internal/mountapi/control"
	"rfs/internal/mountapi/ring"
)

// Ioctl handles the commands of users without a cluster key (package controlserver), and the commands that set up
// rings. It refuses all others.
func (fs *fileSystem) Ioctl(cancel <-chan struct{}, in *fuse.IoctlIn, request []byte, out *fuse.IoctlOut, answer []byte) fuse.Status {
	if in.Cmd != control.Command && in.Cmd != ring.HelloCommand && in.Cmd != ring.BindCommand {
		return fuse.Status(syscall.ENOTTY)
	}
	c := fs.begin("ioctl", cancel, &in.InHeader)
	defer c.end()
	var n int
	var err error
	if in.Cmd == control.Command {
		n, err = fs.control.Answer(c, in.Pid, node(in.NodeId), request, answer, func() {
			if !c.idle {
				c.idle = true
				fs.hold.beginWait(c)
			}
		})
		if c.idle && fs.hold.endWait(c) && err != nil {
			return postponed
		}
	} else {
		n, err = fs.rings.ioctl(c, in, request, answer)
	}
	out.Result = int32(n)
	return c.status(err)
}
