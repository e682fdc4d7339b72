package vfs

import (
	"errors"
	"maps"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A hole returns a file's blocks to the file system. XFS and ext4 pass that on to the device only if they are mounted
// with the option discard, or when the ioctl FITRIM asks them to. On XFS, FITRIM discards all free space in its range
// each time, which may be terabytes. So a Puncher looks up where the blocks were, and trims only these regions.

// A Puncher punches holes into one file. It is not safe for concurrent use.
type Puncher struct {
	// File must not belong to a FileCache. Punch returns errors.ErrUnsupported for files of other packages.
	File File
	// Trims makes Punch collect regions for Trim.
	Trims bool

	regions map[int64]bool
}

// trimRegion is the size of the part of a device that one Trim covers, in bytes.
const trimRegion = 256 << 20

// Punch frees n bytes from off, which then read as zeros. It returns the length of the range from its first data on,
// and leaves a range without data as it is. All other reads and writes of the file wait meanwhile.
func (p *Puncher) Punch(off, n int64) (punched int64, err error) {
	err = unguard(p.File, "punch", func(f File) (err error) {
		switch f := f.(type) {
		case *osFile:
			err = f.control("punch", func(fd int) (err error) { punched, err = p.punch(fd, off, off+n); return err })
		case *diskFile:
			punched, err = f.punch(off, off+n)
		default:
			err = errors.ErrUnsupported
		}
		return err
	})
	return punched, err
}

func (p *Puncher) punch(fd int, off, end int64) (int64, error) {
	data, err := unix.Seek(fd, off, unix.SEEK_DATA) // preallocated blocks count as data only once they are written
	if errors.Is(err, syscall.ENXIO) || data >= end {
		return 0, nil
	}
	if err == nil && p.Trims {
		err = p.noteRegions(fd, off, end)
	}
	if err != nil {
		return 0, err
	}
	return end - data, unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, end-off)
}

// The ioctls of linux/fs.h. Those that both read and write have the same numbers on all architectures.
const (
	fsIocFiemap = 0xc020660b
	fiTrim      = 0xc0185879
)

// fiemap is struct fiemap of linux/fiemap.h.
type fiemap struct {
	start, length       int64
	_, mapped, count, _ uint32
	extents             [32]struct {
		logical, physical, length int64
		_                         [32]byte
	}
}

// noteRegions adds the regions of the device that hold the file's bytes from off to end.
func (p *Puncher) noteRegions(fd int, off, end int64) error {
	if p.regions == nil {
		p.regions = map[int64]bool{}
	}
	for off < end {
		m := fiemap{start: off, length: end - off}
		m.count = uint32(len(m.extents))
		if err := ioctl(fd, fsIocFiemap, unsafe.Pointer(&m)); err != nil || m.mapped == 0 {
			return err
		}
		for _, e := range m.extents[:m.mapped] {
			first := e.physical + max(off-e.logical, 0)
			off = min(e.logical+e.length, end)
			for r := first / trimRegion; r*trimRegion < e.physical+off-e.logical; r++ {
				p.regions[r] = true
			}
		}
	}
	return nil
}

// Regions returns the regions of the device in which Punch has freed blocks.
func (p *Puncher) Regions() []int64 { return slices.Sorted(maps.Keys(p.regions)) }

// Trim tells the device about the file system's free runs of at least minRun bytes in one of the Regions. The file must
// have been synced since Punch, because ext4 frees blocks when it commits its journal.
func (p *Puncher) Trim(region, minRun int64) error {
	return trim(p.File, region*trimRegion, trimRegion, minRun)
}

// trim calls FITRIM for the file system of f.
func trim(f File, off, n, minRun int64) error {
	span := [3]int64{off, n, minRun} // struct fstrim_range
	return unguard(f, "trim", func(f File) error {
		if f, ok := f.(*osFile); ok {
			return f.control("trim", func(fd int) error { return ioctl(fd, fiTrim, unsafe.Pointer(&span)) })
		}
		return errors.ErrUnsupported
	})
}

func ioctl(fd int, request uintptr, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}

// unguard runs an operation on the file below any guards, which count it.
func unguard(f File, op string, do func(File) error) error {
	if g, ok := f.(*guardedFile); ok {
		return g.g.do(op, g.name, func() error { return unguard(g.File, op, do) })
	}
	return do(f)
}

// punch frees whole sectors. Like a write, that is durable only after a Sync.
func (f *diskFile) punch(off, end int64) (punched int64, err error) {
	_, err = f.d.begin(OpPunch, f.name)
	defer f.d.mu.Unlock()
	if err != nil {
		return 0, err
	}
	for i := range f.n.now {
		if at := i * SectorSize; at >= off && at+SectorSize <= end {
			f.d.unmap(f.n, i)
			punched = max(punched, end-at)
		}
	}
	return punched, nil
}

// Holes returns about how many bytes of a file take no space on its disk, or 0 if that is unknown.
func Holes(fsys FS, name string) int64 {
	if st := sysStat(fsys, name); st != nil {
		return max(st.Size-st.Blocks*512, 0)
	}
	return 0
}

// sysStat returns the kernel's attributes of a file, or nil.
func sysStat(fsys FS, name string) (st *syscall.Stat_t) {
	if info, err := fsys.Stat(name); err == nil {
		st, _ = info.Sys().(*syscall.Stat_t)
	}
	return st
}
