package control

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/syscalls"
)

var (
	// ErrNotMounted is the error of a path on another file system.
	ErrNotMounted = errors.New("not on a mount of rfs")
	// ErrOldMount is the error of a mount that does not know a request.
	ErrOldMount = errors.New("the mount is of an older release of rfs, which does not answer this: ask an admin to mount it anew, or use a cluster key")
)

// A Client is the user's end. Its calls wait for as long as the mount does.
type Client struct {
	// Answered is called after each answer of a mount.
	Answered func()
}

// A Handle is a local path on a mount, about which requests ask.
type Handle struct {
	Path string
	Stat unix.Statx_t

	client *Client
	fd     int // of the place, or of a directory above
	below  [][]byte
}

// Open returns the place of a path. With follow it follows a symbolic link at the path's end.
func (c *Client) Open(path string, follow bool) (*Handle, error) {
	p, flags := &Handle{Path: path, client: c}, unix.AT_SYMLINK_NOFOLLOW
	if follow {
		flags = 0
	}
	var err error
	if p.Stat, err = statx(unix.AT_FDCWD, path, flags); err != nil {
		return nil, err
	}
	v, err := viewOf("/proc/self/mountinfo", unix.Mkdev(p.Stat.Dev_major, p.Stat.Dev_minor))
	if err != nil {
		return nil, err
	}
	if v.fsType != "fuse.rfs" {
		return nil, ErrNotMounted
	}
	if p.fd, p.below, err = p.openNearest(); err != nil && p.Stat.Mode&unix.S_IFMT == unix.S_IFREG { // a bind mount of one file has no directory
		p.fd, err = open(unix.AT_FDCWD, path, 0)
	}
	return p, err
}

// openNearest opens the place or, if that is no directory which the user may read, the nearest such directory above it on its mount.
func (p *Handle) openNearest() (fd int, below [][]byte, err error) {
	dir, name := p.Path, ""
	if p.Stat.Mode&unix.S_IFMT == unix.S_IFLNK {
		dir, name = filepath.Split(p.Path)
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return -1, nil, err
	}
	for path := filepath.Join(dir, name); p.shares(unix.AT_FDCWD, path); path = filepath.Dir(path) {
		if fd, err = open(unix.AT_FDCWD, path, unix.O_DIRECTORY|unix.O_NOFOLLOW); !errors.Is(err, unix.EACCES) && !errors.Is(err, unix.ENOTDIR) {
			return fd, below, err
		}
		if name := filepath.Base(path); name == "." || name == ".." {
			cwd, err := unix.Getwd()
			if err != nil {
				return -1, nil, err
			}
			path = filepath.Join(cwd, path)
		}
		if path == "/" {
			break
		}
		below = slices.Insert(below, 0, []byte(filepath.Base(path)))
	}
	return -1, nil, unix.EACCES
}

// shares reports whether a path is on the mount of the place.
func (p *Handle) shares(dir int, path string) bool {
	st, err := statx(dir, path, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	return err == nil && st.Dev_major == p.Stat.Dev_major && st.Dev_minor == p.Stat.Dev_minor && st.Mnt_id == p.Stat.Mnt_id
}

// Close ends the use of the place.
func (p *Handle) Close() { _ = unix.Close(p.fd) } // nothing was written

// ask sends a request about a place.
func (r request[A, R]) ask(p *Handle, args A) (answer R, err error) {
	m := message{Request: string(r), Below: p.below}
	if m.Args, err = json.Marshal(args); err != nil {
		return answer, err
	}
	text, err := json.Marshal(m)
	if err != nil {
		return answer, err
	}
	if len(text) >= bufferSize {
		return answer, unix.ENAMETOOLONG
	}
	buffer := make([]byte, bufferSize)
	copy(buffer, text)
	var n int
	err = syscalls.Again(func() (err error) {
		n, err = ioctl(p.fd, buffer)
		return err
	})
	p.client.Answered()
	switch {
	case err == nil:
		return answer, json.Unmarshal(buffer[:min(n, len(buffer))], &answer)
	case errors.Is(err, unix.ENOTTY), errors.Is(err, unix.EOPNOTSUPP):
		return answer, ErrOldMount
	case errors.Is(err, unix.EIO):
		return answer, fmt.Errorf("%w: the mount's log has the reason", rfs.ErrUnavailable)
	}
	return answer, err
}

func ioctl(fd int, buffer []byte) (int, error) {
	n, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), Command, uintptr(unsafe.Pointer(&buffer[0])))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

func open(dir int, path string, flags int) (fd int, err error) {
	err = syscalls.Again(func() (err error) {
		fd, err = unix.Openat(dir, path, flags|unix.O_RDONLY|unix.O_CLOEXEC, 0)
		return err
	})
	return fd, err
}

func statx(dir int, path string, flags int) (st unix.Statx_t, err error) {
	err = syscalls.Again(func() error { return unix.Statx(dir, path, flags, unix.STATX_BASIC_STATS|unix.STATX_MNT_ID, &st) })
	return st, err
}
