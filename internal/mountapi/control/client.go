package control

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/syscalls"
	"rfs/internal/host"
)

var (
	// ErrNotMounted is the error of a path on another file system.
	ErrNotMounted = errors.New("not on a mount of rfs")
	// ErrOldMount is the error of a mount that does not know a request.
	ErrOldMount = errors.New("the mount is of an older release of rfs, which does not answer this: ask an admin to mount it anew, or use a cluster key")
)

// A Client opens handles. Their requests have no timeout: they wait for as long as the mount takes.
type Client struct {
	// Answered is called after each answer of a mount.
	Answered func()
}

// A Handle stands for a local path on a mount of rfs. Its methods send requests about that path.
type Handle struct {
	Path string
	Stat unix.Statx_t

	client *Client
	fd     int      // the open path, or an open directory above it
	below  [][]byte // the names that lead from fd to the path
}

// Open returns a handle for a path. With follow it follows a symbolic link at the path's end.
func (c *Client) Open(path string, follow bool) (*Handle, error) {
	h, flags := &Handle{Path: path, client: c}, unix.AT_SYMLINK_NOFOLLOW
	if follow {
		flags = 0
	}
	var err error
	if h.Stat, err = statx(unix.AT_FDCWD, path, flags); err != nil {
		return nil, err
	}
	v, err := host.ViewOf(host.MountTable, unix.Mkdev(h.Stat.Dev_major, h.Stat.Dev_minor))
	if err != nil {
		return nil, err
	}
	if v.Type != "fuse.rfs" {
		return nil, ErrNotMounted
	}
	// If a single file is bind-mounted, its mount has no directory to open.
	if h.fd, h.below, err = h.openNearest(); err != nil && h.Stat.Mode&unix.S_IFMT == unix.S_IFREG {
		h.fd, err = open(unix.AT_FDCWD, path, 0)
	}
	return h, err
}

// openNearest opens the handle's path if that is a directory which the user may read. Otherwise it opens the nearest
// such directory above it on the same mount.
func (h *Handle) openNearest() (fd int, below [][]byte, err error) {
	dir, name := h.Path, ""
	if h.Stat.Mode&unix.S_IFMT == unix.S_IFLNK {
		dir, name = filepath.Split(h.Path)
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return -1, nil, err
	}
	for path := filepath.Join(dir, name); h.sameMount(unix.AT_FDCWD, path); path = filepath.Dir(path) {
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

// sameMount reports whether a path is on the same mount as the handle.
func (h *Handle) sameMount(dir int, path string) bool {
	st, err := statx(dir, path, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	return err == nil && st.Dev_major == h.Stat.Dev_major && st.Dev_minor == h.Stat.Dev_minor && st.Mnt_id == h.Stat.Mnt_id
}

// Close closes the handle's descriptor.
func (h *Handle) Close() { _ = unix.Close(h.fd) } // nothing was written

// ask sends a request about the handle's path, and returns the answer.
func (r Request[A, R]) ask(h *Handle, args A) (answer R, err error) {
	m := Message{Request: string(r), Below: h.below}
	if m.Args, err = json.Marshal(args); err != nil {
		return answer, err
	}
	text, err := json.Marshal(m)
	if err != nil {
		return answer, err
	}
	if len(text) >= BufferSize {
		return answer, unix.ENAMETOOLONG
	}
	buffer := make([]byte, BufferSize)
	copy(buffer, text)
	var n int
	err = syscalls.Again(func() (err error) {
		n, err = ioctl(h.fd, buffer)
		return err
	})
	h.client.Answered()
	switch {
	case err == nil:
		return answer, json.Unmarshal(buffer[:min(n, len(buffer))], &answer)
	case errors.Is(err, unix.ENOTTY), errors.Is(err, unix.EOPNOTSUPP):
		return answer, ErrOldMount
	case errors.Is(err, unix.EBADMSG):
		return answer, fmt.Errorf("the file has lost bytes, see `rfs damaged --help`: %w", rfs.ErrCorrupt)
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

// At returns a handle for a directory that is open for reading. The handle borrows the descriptor: do not close it.
func At(dir *os.File) *Handle {
	return &Handle{Path: dir.Name(), client: &Client{Answered: func() {}}, fd: int(dir.Fd())}
}

// MayAnswer reports whether an open directory is on an rfs mount, or on a detached FUSE mount, whose type is unknown
// because the mount table does not list it.
func MayAnswer(dir *os.File) bool {
	var fs unix.Statfs_t
	st, err := statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH)
	if err != nil {
		return false
	}
	v, err := host.ViewOf(host.MountTable, unix.Mkdev(st.Dev_major, st.Dev_minor))
	return err == nil && (v.Type == "fuse.rfs" || v.Type == "" && unix.Fstatfs(int(dir.Fd()), &fs) == nil && fs.Type == unix.FUSE_SUPER_MAGIC)
}

// Within returns a handle for a path below h. It borrows the descriptor of h: do not close it.
func (h *Handle) Within(names []string) *Handle {
	in := &Handle{client: h.client, fd: h.fd, below: slices.Clone(h.below)}
	for _, name := range names {
		in.below = append(in.below, []byte(name))
	}
	return in
}

// openOnMount opens a file or directory that the same mount serves, also through another bind mount.
func (h *Handle) openOnMount(path string) (_ *Handle, err error) {
	file := &Handle{Path: path, client: h.client}
	if file.fd, err = open(unix.AT_FDCWD, path, unix.O_NOFOLLOW|unix.O_NONBLOCK); err != nil {
		return nil, err
	}
	st, err := statx(file.fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	if err != nil || st.Dev_major != h.Stat.Dev_major || st.Dev_minor != h.Stat.Dev_minor {
		file.Close()
		return nil, cmp.Or(err, ErrNotMounted)
	}
	return file, nil
}

// opened returns a handle for the open descriptor itself. It stays valid when the names below are renamed or removed.
func (h *Handle) opened() *Handle { return &Handle{client: h.client, fd: h.fd} }
