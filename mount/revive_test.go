package mount

import (
	"testing"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/mount/internal/journal"
)

func TestWhichRequestsASuccessorRepeats(t *testing.T) {
	const lookup, mkdir, link, setlkw, create = 1, 9, 13, 33, 35
	for _, c := range []struct {
		opcode, flags uint32
		deaths        uint8
		want          bool
	}{
		{lookup, 0, 0, true}, {opRead, 0, 1, true}, {setlkw, 0, 0, true}, {opFsync, 0, 0, true}, {opOpen, unix.O_RDWR, 0, true},
		{opOpen, unix.O_TRUNC, 0, false}, {opWrite, 0, 0, false}, {mkdir, 0, 0, false}, {link, 0, 0, false}, {create, 0, 0, false},
		{opIoctl, 0, 0, false}, {opRead, 0, alone, false},
	} {
		request := make([]byte, 128)
		*(*fuse.OpenIn)(unsafe.Pointer(&request[0])) = fuse.OpenIn{InHeader: fuse.InHeader{Length: 128, Opcode: c.opcode, NodeId: 7}, Flags: c.flags}
		if mayRepeat(journal.Pending{Bytes: request, Deaths: c.deaths}) != c.want || mayRepeat(journal.Pending{Bytes: request[:100]}) {
			t.Errorf("%+v", c)
		}
	}
}
