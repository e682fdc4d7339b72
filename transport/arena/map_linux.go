package arena

import (
	"fmt"
	"os"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/internal/base/invariants"
)

const hugePage = 2 << 20

// mapMemory maps n bytes, a multiple of 4 MiB, on a 2 MiB boundary, and faults them in:
// a page fault on the data path would cost more than the copy. With huge it uses reserved
// huge pages if there are any, and else asks for transparent ones.
//
// hurry means that a caller is waiting for the memory. Transparent huge pages are then faulted in on first use, at one
// fault per 2 MiB. Zeroing them all at once would take milliseconds, and small buffers touch few of them.
func mapMemory(n int, huge, hurry bool) (mem []byte, isHuge bool, err error) {
	defer func() {
		if err == nil {
			_ = unix.Madvise(mem, unix.MADV_DONTDUMP) // keeps users' data out of core files
		}
	}()
	const prot, flags = unix.PROT_READ | unix.PROT_WRITE, unix.MAP_PRIVATE | unix.MAP_ANONYMOUS
	if huge {
		// A container may not be allowed to use the reserved pages. mmap still succeeds then, but the first access to
		// a missing page would kill the process.
		if mem, err = unix.Mmap(-1, 0, n, prot, flags|unix.MAP_HUGETLB|unix.MAP_HUGE_2MB|unix.MAP_POPULATE); err == nil {
			if isResident(mem) {
				return mem, true, nil
			}
			_ = unix.Munmap(mem)
		}
	}
	whole, err := unix.MmapPtr(-1, 0, nil, uintptr(n+hugePage), prot, flags)
	if err != nil {
		return nil, false, err
	}
	base := trim(whole, n)
	mem = unsafe.Slice((*byte)(base), n)
	if invariants.Enabled { // tests make thousands of arenas, and touch little of each
		return mem, false, nil
	}
	advice := unix.MADV_NOHUGEPAGE
	if huge {
		advice = unix.MADV_HUGEPAGE
	}
	isHuge = unix.Madvise(mem, advice) == nil && huge
	if hurry && isHuge {
		if mem[0] = 0; isResident(mem[:hugePage]) { // one fault mapped 2 MiB, so the kernel does use huge pages
			return mem, true, nil
		}
	}
	if err := unix.Madvise(mem, unix.MADV_POPULATE_WRITE); err == unix.EINVAL {
		for i := 0; i < n; i += 4096 { // kernels before 5.14 lack MADV_POPULATE_WRITE
			mem[i] = 0
		}
	} else if err != nil {
		_ = unmap(mem)
		return nil, false, fmt.Errorf("fault in: %w", err)
	}
	return mem, isHuge, nil
}

// isResident reports whether all pages of mem are resident, so that no access to them can fail.
func isResident(mem []byte) bool {
	pages := make([]byte, (len(mem)+os.Getpagesize()-1)/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(unsafe.SliceData(mem))), uintptr(len(mem)), uintptr(unsafe.Pointer(unsafe.SliceData(pages))))
	return errno == 0 && !slices.ContainsFunc(pages, func(p byte) bool { return p&1 == 0 })
}

// trim returns the first 2 MiB boundary of the mapping, and unmaps all but the n bytes from there.
func trim(whole unsafe.Pointer, n int) unsafe.Pointer {
	head := -uintptr(whole) & (hugePage - 1)
	base := unsafe.Add(whole, head)
	if head > 0 {
		_ = unix.MunmapPtr(whole, head)
	}
	if tail := uintptr(hugePage) - head; tail > 0 {
		_ = unix.MunmapPtr(unsafe.Add(base, n), tail)
	}
	return base
}

// unmap releases the memory. With invariants enabled it keeps the addresses reserved, so that a use after free faults
// instead of hitting a later mapping.
func unmap(mem []byte) error {
	if invariants.Enabled {
		const flags = unix.MAP_PRIVATE | unix.MAP_ANONYMOUS | unix.MAP_NORESERVE | unix.MAP_FIXED
		_, err := unix.MmapPtr(-1, 0, unsafe.Pointer(unsafe.SliceData(mem)), uintptr(len(mem)), unix.PROT_NONE, flags)
		return err
	}
	return unix.MunmapPtr(unsafe.Pointer(unsafe.SliceData(mem)), uintptr(len(mem)))
}
