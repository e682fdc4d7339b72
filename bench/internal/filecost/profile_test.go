package filecost

import (
	"strings"
	"testing"
)

func TestWhoPaysForASample(t *testing.T) {
	for _, c := range []struct {
		end, stack string
		want       Row
	}{
		{serverEnd, "runtime.memmove rfs/verbs/sim.fill", Row{}},
		{serverEnd, "internal/runtime/syscall/linux.Syscall6 rfs/internal/vfs.(*Queue).Read", Row{Disk: 2}},
		{serverEnd, "rfs/internal/vfs.(*Queue).Read", Row{Server: Cost{2, 0}}},
		{serverEnd, "hash/crc32.Update rfs/internal/base/crc.Shard.Block", Row{Server: Cost{2, 2}}},
		{clientEnd, "runtime.memmove rfs/client/internal/stripebuf.CopyShard", Row{Client: Cost{2, 2}}},
		{clientEnd, "runtime.memmove rfs/client/internal/stripebuf.(*Shard).AddWindow", Row{Client: Cost{2, 0}}},
		{"", "runtime.schedule", Row{Client: Cost{1, 0}, Server: Cost{1, 0}}},
	} {
		var got Row
		if got.addSample(c.end, strings.Fields(c.stack), 2); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.stack, got, c.want)
		}
	}
}
