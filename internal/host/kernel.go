package host

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// KernelFrom reports whether Linux has at least this version.
func KernelFrom(major, minor int) bool {
	var u unix.Utsname
	_ = unix.Uname(&u) // it fails only for a bad pointer
	is := make([]int, 2)
	_, _ = fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &is[0], &is[1]) // unparsable counts as old
	return slices.Compare(is, []int{major, minor}) >= 0
}
