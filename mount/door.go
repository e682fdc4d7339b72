package mount

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs/internal/door"
)

// Ioctl answers the commands of users who have no cluster key (package door), and refuses all others.
func (fs *fileSystem) Ioctl(cancel <-chan struct{}, in *fuse.IoctlIn, request []byte, out *fuse.IoctlOut, answer []byte) fuse.Status {
	if in.Cmd != door.Command {
		return fuse.Status(syscall.ENOTTY)
	}
	c := fs.begin("ioctl", cancel, &in.InHeader)
	defer c.end()
	n, err := fs.door.Answer(c, in.Pid, node(in.NodeId), request, answer)
	out.Result = int32(n)
	return c.status(err)
}
