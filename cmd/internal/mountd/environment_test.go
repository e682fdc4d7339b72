package mountd

import (
	"slices"
	"testing"
)

func TestASuccessorSearchesOnlyTheDirectoriesInUse(t *testing.T) {
	got := libraryDirs(`00400000-01000000 r-xp 00000000 08:01 11    /usr/bin/rfs
7f0000000000-7f0000001000 r--p 00000000 08:01 12    /opt/site libs/libibverbs.so.1.14 (deleted)
7f0000001000-7f0000002000 r-xp 00001000 08:01 12    /opt/site libs/libibverbs.so.1.14 (deleted)
7f0000002000-7f0000003000 rw-s 00000000 00:01 13    /memfd:rfs-journal (deleted)
7f0000003000-7f0000004000 r--p 00000000 08:01 14    /usr/lib64/libc.so.6
7f0000004000-7f0000005000 r-xp 00000000 00:00 0     [vdso]
`)
	if !slices.Equal(got, []string{"/opt/site libs", "/usr/lib64"}) {
		t.Errorf("the directories are %q", got)
	}
}
