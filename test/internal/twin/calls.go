package twin

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// A caller is the state of a program, and the step that it is taking.
type caller struct {
	Step
	result
	local     bool
	ids       ids
	handles   map[string]*handle
	way       *shortWay         // nil until it is used
	requested chan func() error // receives the result of a pending lock request
}

// A handle is an open file. Scripts give it a name.
type handle struct {
	fd      int
	flags   int      // that the script has asked for
	mapping []byte   // nil until it is used
	read    []dirent // the directory entries read so far
}

// A call is something that a step can do. Step.check describes the form.
type call struct {
	form string
	do   func(*caller) error
}

// calls lists the calls by name. The comment on an entry names its arguments. H is a handle, and SEED selects the
// bytes to write (see data).
var calls = map[string]call{
	"mkdir":    {"pn", func(c *caller) error { return unix.Mkdir(c.Args[0], uint32(c.num(1))) }},    // PATH MODE
	"mknod":    {"pn", func(c *caller) error { return unix.Mknod(c.Args[0], uint32(c.num(1)), 0) }}, // PATH MODE
	"rmdir":    {"p", func(c *caller) error { return unix.Rmdir(c.Args[0]) }},
	"unlink":   {"p", func(c *caller) error { return unix.Unlink(c.Args[0]) }},
	"link":     {"pp", func(c *caller) error { return unix.Link(c.Args[0], c.Args[1]) }},
	"symlink":  {"pp", func(c *caller) error { return unix.Symlink(c.Args[0], c.Args[1]) }},
	"readlink": {"p", func(c *caller) (err error) { c.Text, err = os.Readlink(c.Args[0]); return err }},
	"rename":   {"ppn", (*caller).rename}, // FROM TO FLAGS
	"list":     {"p", (*caller).list},

	"stat":        {"p", func(c *caller) error { return c.stat(unix.AT_FDCWD, c.Args[0]) }},
	"access":      {"pn", func(c *caller) error { return unix.Access(c.Args[0], uint32(c.num(1))) }},
	"chmod":       {"pn", func(c *caller) error { return unix.Chmod(c.Args[0], uint32(c.num(1))) }},
	"chown":       {"pnn", func(c *caller) error { return unix.Lchown(c.Args[0], c.ids.of(c.num(1)), c.ids.of(c.num(2))) }},
	"atime":       {"p", (*caller).atime},
	"setcap":      {"p", (*caller).setCapability},
	"utimes":      {"pn", (*caller).utimes},                                                                      // PATH NANOSECONDS; 0: now
	"truncate":    {"pn", func(c *caller) error { return unix.Truncate(c.Args[0], int64(c.num(1))) }},            // PATH SIZE
	"setxattr":    {"psnnn", (*caller).setxattr},                                                                 // PATH NAME LENGTH SEED FLAGS
	"removexattr": {"ps", func(c *caller) error { return unix.Lremovexattr(c.Args[0], c.Args[1]) }},              // PATH NAME
	"getxattr":    {"ps", func(c *caller) (err error) { c.Text, err = xattr(c.Args[0], c.Args[1]); return err }}, // PATH NAME
	"xattrs":      {"p", func(c *caller) (err error) { c.Text, err = xattrs(c.Args[0]); return err }},
	"setacl":      {"psn", (*caller).setACL}, // PATH access|default PERMISSIONS

	// These open a file, and close it again.
	"put":       {"pnn", func(c *caller) error { return c.put(unix.O_TRUNC, false) }}, // PATH LENGTH SEED
	"putsync":   {"pnn", func(c *caller) error { return c.put(unix.O_TRUNC, true) }},
	"append":    {"pnn", func(c *caller) error { return c.put(unix.O_APPEND, false) }},
	"overwrite": {"pnn", func(c *caller) error { return c.put(0, false) }},
	"clone":     {"pnpnn", (*caller).clone}, // FROM OFFSET TO OFFSET LENGTH
	"reserve":   {"pn", (*caller).reserve},  // PATH SIZE
	"get":       {"p", (*caller).get},
	"sync":      {"p", func(c *caller) error { return withFile(c.Args[0], unix.O_RDONLY, unix.Fsync) }},

	"open":      {"sps", (*caller).open}, // H PATH FLAGS, such as rw,creat
	"close":     {"s", (*caller).close},
	"fstat":     {"s", func(c *caller) error { return c.stat(c.fd(0), "") }},
	"fsync":     {"s", func(c *caller) error { return unix.Fsync(c.fd(0)) }},
	"fdatasync": {"s", func(c *caller) error { return unix.Fdatasync(c.fd(0)) }},
	"ftruncate": {"sn", func(c *caller) error { return unix.Ftruncate(c.fd(0), int64(c.num(1))) }},
	"fchmod":    {"sn", func(c *caller) error { return unix.Fchmod(c.fd(0), uint32(c.num(1))) }},
	"setfl":     {"ss", (*caller).setFlags},                                   // H append|rw
	"createat":  {"sp", (*caller).createAt},                                   // H NAME
	"readdir":   {"sn", func(c *caller) error { return c.readdir(c.num(1)) }}, // H ENTRIES
	"seekdir":   {"sn", (*caller).seekdir},                                    // H ENTRIES
	"listed":    {"ss", (*caller).listed},                                     // H PATTERN
	"read":      {"sn", (*caller).read},                                       // H LENGTH
	"sendfile":  {"snn", (*caller).sendfile},                                  // H OFFSET LENGTH
	"splice":    {"snnn", (*caller).splice},                                   // H OFFSET LENGTH SEED
	"private":   {"snn", (*caller).private},                                   // H OFFSET LENGTH
	"flink":     {"sp", (*caller).flink},                                      // H PATH
	"write":     {"snn", (*caller).write},                                     // H LENGTH SEED
	"pwrite":    {"snnn", (*caller).pwrite},                                   // H OFFSET LENGTH SEED
	"pread":     {"snn", (*caller).pread},                                     // H OFFSET LENGTH
	"fallocate": {"snnn", (*caller).fallocate},                                // H MODE OFFSET LENGTH
	"seek":      {"sn", (*caller).seek},                                       // H OFFSET
	"copy":      {"snsnn", (*caller).copyRange},                               // H OFFSET H OFFSET LENGTH
	"load":      {"snn", (*caller).load},                                      // H OFFSET LENGTH
	"store":     {"snnnn", (*caller).store},                                   // H OFFSET LENGTH STRIDE SEED
	"readinto":  {"snnsn", (*caller).readInto},                                // H OFFSET LENGTH H OFFSET
	"writefrom": {"snnsn", (*caller).writeFrom},                               // H OFFSET LENGTH H OFFSET
	"flock":     {"ss", (*caller).flock},                                      // H r|w|u
	"lock":      {"sssnn", (*caller).lock},                                    // H set|get|ofdset|ofdget r|w|u OFFSET LENGTH
	"request":   {"snsp", (*caller).request},                                  // H OFFSET H PATH
	"await":     {"", (*caller).await},
	"signals":   {"n", (*caller).signals}, // COUNT

	// These are for programs that run together, and check what they read themselves (together.go).
	"log":        {"pnn", (*caller).log}, // PATH LENGTH SEED
	"tail":       {"p", (*caller).tail},
	"publish":    {"pnn", (*caller).publish}, // PATH LENGTH SEED
	"fetch":      {"p", (*caller).fetch},
	"paint":      {"psnnn", (*caller).paint}, // PATH write|map OFFSET LENGTH COLOUR
	"view":       {"pnn", (*caller).view},    // PATH OFFSET LENGTH
	"merge":      {"psnnn", (*caller).merge}, // PATH mount|disk OFFSET LENGTH SEED
	"mergealone": {"psnnn", (*caller).merge}, // the same, in a file that no other program uses
	"count":      {"ps", (*caller).count},    // PATH flock|fcntl
	"claim":      {"p", (*caller).claim},
	"crowd":      {"pnn", (*caller).crowd}, // DIRECTORY SEED FIRST

	// These go to a gateway (s3.go). A program takes them only on the twin (objects.go).
	"s3put":     {"pnn", (*caller).putObject}, // KEY LENGTH SEED
	"s3create":  {"pnn", (*caller).putObject}, // the same with If-None-Match
	"s3parts":   {"pnn", (*caller).putObject}, // the same as a multipart upload
	"s3copy":    {"pp", (*caller).copyObject}, // FROM TO
	"s3get":     {"pnn", (*caller).getObject}, // KEY OFFSET LENGTH; 0: without a range
	"s3head":    {"p", (*caller).headObject},
	"s3delete":  {"p", (*caller).deleteObject},
	"s3list":    {"psn", (*caller).listObjects}, // PREFIX /|none KEYS-OF-A-PAGE; the prefix ./ is the empty one
	"s3publish": {"pnn", func(c *caller) error { return c.storeObject(c.Args[0], record(c.num(1), c.num(2))) }},
	"s3fetch":   {"p", func(c *caller) error { _, err := readObject(c.Args[0]); return err }},

	// These tools take the arguments FROM TO. The judge starts them itself, as root (turns.go), because a child of a
	// program would close the program's files.
	"cp":    {"pp", nil},
	"tar":   {"pp", nil},
	"rsync": {"pp", nil},
}

// data returns n pseudo-random bytes generated from seed. None of them is zero.
func data(n, seed int) []byte {
	b, r := make([]byte, n+8), rand.NewPCG(uint64(seed), 1)
	for i := 0; i < n; i += 8 {
		binary.LittleEndian.PutUint64(b[i:], r.Uint64()|0x0101010101010101)
	}
	return b[:n]
}

func describe(b []byte) string {
	return fmt.Sprintf("%d bytes (%d zeros, crc %08x)", len(b), bytes.Count(b, []byte{0}), crc32.ChecksumIEEE(b))
}

func (c *caller) rename() error {
	return unix.Renameat2(unix.AT_FDCWD, c.Args[0], unix.AT_FDCWD, c.Args[1], uint(c.num(2)))
}

func (c *caller) list() error {
	entries, err := os.ReadDir(c.Args[0])
	c.Text = fmt.Sprint(entries)
	return err
}

func (c *caller) stat(fd int, path string) error {
	var st unix.Stat_t
	err := unix.Fstatat(fd, path, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH)
	c.Text, c.Times = describeStat(&st), &times{st.Ino, st.Mtim.Nano(), st.Ctim.Nano(), time.Now().UnixNano(), st.Mode&unix.S_IFMT == unix.S_IFDIR}
	return err
}

// backdatedBefore is a time in 2014. Scripts set times before it, and clocks give times after it.
const backdatedBefore = 1.4e18

// describeStat leaves out st_blocks and the access time (docs/user/posix.md), and the size of a directory, which POSIX leaves open.
func describeStat(st *unix.Stat_t) string {
	s := fmt.Sprintf("mode %#o owner %d:%d links %d", st.Mode, st.Uid, st.Gid, st.Nlink)
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		s += fmt.Sprint(" size ", st.Size)
	}
	if mtime := st.Mtim.Nano(); mtime < backdatedBefore {
		s += fmt.Sprint(" mtime ", mtime)
	}
	return s
}

// wasRead is what atime gives for a file that was read after its last write.
const wasRead = "read since the last write"

func (c *caller) atime() error {
	var st unix.Stat_t
	err := unix.Stat(c.Args[0], &st)
	switch at := st.Atim.Nano(); {
	case at < backdatedBefore:
		c.Text = fmt.Sprint("atime ", at)
	case at >= st.Mtim.Nano():
		c.Text = wasRead
	default:
		c.Text = "written since the last read"
	}
	awaitTick(time.Now().UnixNano())
	return err
}

func (c *caller) utimes() error {
	mtime, atime := unix.NsecToTimespec(int64(c.num(1))), unix.NsecToTimespec(int64(c.num(1)/2))
	if c.num(1) == 0 {
		mtime.Nsec, atime.Nsec = unix.UTIME_NOW, unix.UTIME_NOW
	}
	return unix.UtimesNanoAt(unix.AT_FDCWD, c.Args[0], []unix.Timespec{atime, mtime}, unix.AT_SYMLINK_NOFOLLOW)
}

func (c *caller) setxattr() error {
	return unix.Lsetxattr(c.Args[0], c.Args[1], data(c.num(2), c.num(3)), c.num(4))
}

const maxXattr = 64 << 10

func xattr(path, name string) (string, error) {
	b := make([]byte, 4096)
	n, err := unix.Lgetxattr(path, name, b)
	if errors.Is(err, unix.ERANGE) {
		b = make([]byte, maxXattr)
		n, err = unix.Lgetxattr(path, name, b)
	}
	return name + "=" + describe(b[:max(n, 0)]), err
}

func xattrNames(path string) ([]string, error) {
	b := make([]byte, 4096)
	n, err := unix.Llistxattr(path, b)
	return strings.FieldsFunc(string(b[:max(n, 0)]), func(r rune) bool { return r == 0 }), err
}

func xattrs(path string) (string, error) {
	all, err := xattrNames(path)
	all = slices.DeleteFunc(all, func(name string) bool { return strings.HasPrefix(name, gatewayXattrs) && name != implied })
	slices.Sort(all)
	for i := 0; i < len(all) && err == nil; i++ {
		all[i], err = xattr(path, all[i])
	}
	return strings.Join(all, " "), err
}

// setACL sets an ACL in the form of linux/posix_acl_xattr.h. The octal digits are for the owner, the ordinary user, the group, the mask and others.
func (c *caller) setACL() error {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for i, tag := range []uint16{0x01, 0x02, 0x04, 0x10, 0x20} {
		b = binary.LittleEndian.AppendUint16(b, tag)
		b = binary.LittleEndian.AppendUint16(b, uint16(c.num(2)>>(12-3*i)&7))
		b = binary.LittleEndian.AppendUint32(b, uint32(c.ids.of(userID)))
	}
	return unix.Setxattr(c.Args[0], "system.posix_acl_"+c.Args[1], b, 0)
}

// setCapability gives a file CAP_NET_RAW, in the form of linux/capability.h.
func (c *caller) setCapability() error {
	const revision2 = 0x02000000
	b := make([]byte, 20)
	binary.LittleEndian.PutUint64(b, revision2|1<<unix.CAP_NET_RAW<<32)
	return unix.Setxattr(c.Args[0], "security.capability", b, 0)
}

func withFile(path string, flags int, use func(fd int) error) error {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o666)
	if err != nil {
		return err
	}
	return errors.Join(use(fd), unix.Close(fd))
}

func writeAll(fd int, b []byte) error {
	for len(b) > 0 {
		n, err := unix.Write(fd, b)
		if err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

func (c *caller) put(flags int, sync bool) error {
	return withFile(c.Args[0], flags|unix.O_WRONLY|unix.O_CREAT, func(fd int) error {
		b := data(c.num(1), c.num(2))
		for off := 0; off < len(b); { // O_APPEND overrides the offset
			n, err := c.writeAt(fd, b[off:], int64(off))
			if err != nil {
				return err
			}
			off += n
		}
		if !sync {
			return nil
		}
		return unix.Fsync(fd)
	})
}

func (c *caller) reserve() error {
	return withFile(c.Args[0], unix.O_WRONLY, func(fd int) error { return unix.Fallocate(fd, 0, 0, int64(c.num(1))) })
}

func (c *caller) get() error {
	return withFile(c.Args[0], unix.O_RDONLY, func(fd int) error {
		size, err := sizeOf(fd)
		var b []byte
		for n, bufSize := -1, max(size+1, 512); n != 0 && err == nil; {
			b = slices.Grow(b, bufSize)
			n, err = c.readAt(fd, b[len(b):len(b)+bufSize], int64(len(b)))
			b = b[:len(b)+max(n, 0)]
		}
		c.Text = describe(b)
		return err
	})
}

var openFlags = map[string]int{
	"r": unix.O_RDONLY, "w": unix.O_WRONLY, "rw": unix.O_RDWR, "creat": unix.O_CREAT, "excl": unix.O_EXCL, "trunc": unix.O_TRUNC, "append": unix.O_APPEND,
	"sync": unix.O_SYNC, "dsync": unix.O_DSYNC, "direct": unix.O_DIRECT, "nofollow": unix.O_NOFOLLOW, "directory": unix.O_DIRECTORY,
	"path": unix.O_PATH, "tmpfile": unix.O_TMPFILE, "noatime": unix.O_NOATIME,
}

func (c *caller) open() error {
	flags := unix.O_CLOEXEC
	for f := range strings.SplitSeq(c.Args[2], ",") {
		flags |= openFlags[f]
	}
	asked := flags
	if c.local { // docs/user/posix.md: O_DIRECT needs no alignment
		flags &^= unix.O_DIRECT
	}
	if err := c.close(); err != nil {
		return err
	}
	fd, err := unix.Open(c.Args[1], flags, 0o666)
	if err == nil {
		c.handles[c.Args[0]] = &handle{fd: fd, flags: asked}
	}
	return err
}

func (c *caller) close() (err error) {
	h := c.handles[c.Args[0]]
	if h == nil {
		return nil
	}
	delete(c.handles, c.Args[0])
	if h.mapping != nil {
		err = unix.Munmap(h.mapping)
	}
	return errors.Join(err, unix.Close(h.fd))
}

// handle returns the handle named by argument i. If that handle is not open, calls on the result fail with EBADF.
func (c *caller) handle(i int) *handle { return cmp.Or(c.handles[c.Args[i]], &handle{fd: -1}) }

func (c *caller) fd(i int) int { return c.handle(i).fd }

func (c *caller) flink() error {
	return unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", c.fd(0)), unix.AT_FDCWD, c.Args[1], unix.AT_SYMLINK_FOLLOW)
}

func (c *caller) setFlags() error {
	_, err := unix.FcntlInt(uintptr(c.fd(0)), unix.F_SETFL, openFlags[c.Args[1]])
	return err
}

func (c *caller) createAt() error {
	fd, err := unix.Openat(c.fd(0), c.Args[1], unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o666)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// signals sends harmless signals to the program's thread, one per millisecond, to interrupt the calls that follow.
func (c *caller) signals() error {
	runtime.LockOSThread()
	go func(thread, n int) {
		for range n {
			time.Sleep(time.Millisecond)
			_ = unix.Tgkill(os.Getpid(), thread, unix.SIGURG) // the thread lives as long as the process
		}
	}(unix.Gettid(), c.num(0))
	return nil
}

func (c *caller) moved(n int, err error) error {
	c.Text = fmt.Sprint(n, " bytes")
	return err
}

func (c *caller) write() error {
	b := data(c.num(1), c.num(2))
	n, err := unix.Writev(c.fd(0), [][]byte{b[:len(b)/3], b[len(b)/3:]})
	if flags, _ := unix.FcntlInt(uintptr(c.fd(0)), unix.F_GETFL, 0); n > 0 && flags&unix.O_APPEND != 0 {
		_, err = unix.Seek(c.fd(0), 0, io.SeekEnd) // docs/user/posix.md: the kernel does not learn where an append went
	}
	return c.moved(n, err)
}

func (c *caller) pwrite() error {
	return c.moved(c.writeAt(c.fd(0), data(c.num(2), c.num(3)), int64(c.num(1))))
}

func (c *caller) read() error {
	b := make([]byte, c.num(1))
	n, err := unix.Readv(c.fd(0), [][]byte{b[:len(b)/3], b[len(b)/3:]})
	c.Text = describe(b[:max(n, 0)])
	return err
}

func (c *caller) pread() error {
	b := make([]byte, c.num(2))
	n, err := c.readAt(c.fd(0), b, int64(c.num(1)))
	c.Text = describe(b[:max(n, 0)])
	return err
}

func (c *caller) fallocate() error {
	fd, mode := c.fd(0), uint32(c.num(1))
	if err := unix.Fallocate(fd, mode, int64(c.num(2)), int64(c.num(3))); err != nil || mode&^unix.FALLOC_FL_KEEP_SIZE != 0 {
		return err
	}
	// If the file does not grow, only ext4 updates its times (docs/user/posix.md). Set them on both sides so that they
	// agree. This fails if the caller may no longer write the file.
	_ = unix.UtimesNanoAt(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), nil, 0)
	return nil
}

func sizeOf(fd int) (int, error) {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return int(st.Size), err
}

// seek checks SEEK_DATA and SEEK_HOLE against the bytes of the file, because file systems differ in which holes they know.
func (c *caller) seek() error {
	fd, off := c.fd(0), int64(c.num(1))
	b, err := os.ReadFile(fmt.Sprint("/proc/self/fd/", fd))
	if err != nil {
		return err
	}
	size := int64(len(b))
	defer func() { _, _ = unix.Seek(fd, off, io.SeekStart) }() // the same position on both sides
	hole, err := unix.Seek(fd, off, unix.SEEK_HOLE)
	if err != nil {
		return err
	}
	if hole < off || hole > size || hole < size && b[hole] != 0 {
		return fmt.Errorf("SEEK_HOLE gives %d in %d bytes", hole, size)
	}
	at, err := unix.Seek(fd, off, unix.SEEK_DATA)
	switch {
	case errors.Is(err, unix.ENXIO):
		at = size
	case err != nil:
		return err
	case at < off || at >= size:
		return fmt.Errorf("SEEK_DATA gives %d in %d bytes", at, size)
	}
	if bytes.Count(b[off:at], []byte{0}) != int(at-off) {
		return fmt.Errorf("SEEK_DATA skips data before %d", at)
	}
	return nil
}

func (c *caller) copyRange() error { return c.copyBetween(c.fd(0), c.fd(2)) }

// clone copies a range to a file, which it creates if necessary. rfs shares the bytes of large ranges.
func (c *caller) clone() error {
	return withFile(c.Args[0], unix.O_RDONLY, func(src int) error {
		return withFile(c.Args[2], unix.O_WRONLY|unix.O_CREAT, func(dst int) error { return c.copyBetween(src, dst) })
	})
}

func (c *caller) copyBetween(src, dst int) error {
	for _, fd := range []int{src, dst} { // docs/user/posix.md: the call ends at the size that this client saw last
		if _, err := sizeOf(fd); err != nil {
			return err
		}
	}
	from, to, done := int64(c.num(1)), int64(c.num(3)), 0
	for {
		n, err := unix.CopyFileRange(src, &from, dst, &to, c.num(4)-done, 0)
		if done += n; err != nil || n == 0 || done == c.num(4) {
			return c.moved(done, err)
		}
	}
}

// sendfile reads a range.
func (c *caller) sendfile() error {
	if _, err := sizeOf(c.fd(0)); err != nil { // docs/user/posix.md: the call ends at the size that this client saw last
		return err
	}
	fd, err := unix.MemfdCreate("twin", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	out := os.NewFile(uintptr(fd), "memory")
	defer out.Close()
	off, done := int64(c.num(1)), 0
	for n := -1; n != 0; done += n {
		if n, err = unix.Sendfile(fd, c.fd(0), &off, c.num(2)-done); err != nil {
			return err
		}
	}
	b := make([]byte, done)
	_, err = out.ReadAt(b, 0)
	c.Text = describe(b)
	return err
}

// splice writes a range from a pipe.
func (c *caller) splice() error {
	const capacity = 64 << 10
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return err
	}
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])
	off := int64(c.num(1))
	for b := range slices.Chunk(data(c.num(2), c.num(3)), capacity) {
		err := writeAll(pipe[1], b)
		for end := off + int64(len(b)); off < end && err == nil; {
			_, err = unix.Splice(pipe[0], nil, c.fd(0), &off, int(end-off), 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// private reads a range in a private mapping, and then clears it there, which must not reach the file.
func (c *caller) private() error {
	size, err := sizeOf(c.fd(0))
	if err != nil {
		return err
	}
	m, err := unix.Mmap(c.fd(0), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	b := m[min(c.num(1), size):min(c.num(1)+c.num(2), size)]
	c.Text = describe(b)
	clear(b)
	return unix.Munmap(m)
}

// mapped returns the handle's shared mapping, and the step's range within it, clipped to the file's size. The mapping
// stays until the handle is closed.
func (c *caller) mapped() (all, part []byte, err error) {
	const length = 16 << 20
	size, err := sizeOf(c.fd(0))
	if err != nil {
		return nil, nil, err
	}
	h := c.handles[c.Args[0]]
	if h.mapping == nil {
		if !canMap(h.flags) {
			return nil, nil, unix.ENODEV
		}
		if h.mapping, err = unix.Mmap(h.fd, 0, length, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
			return nil, nil, err
		}
	}
	size = min(size, length)
	return h.mapping, h.mapping[min(c.num(1), size):min(c.num(1)+c.num(2), size)], nil
}

// canMap reports whether the mounts can map such a descriptor (docs/user/kernels.md).
func canMap(flags int) bool {
	return flags&(unix.O_APPEND|unix.O_DIRECT) == 0 || host.KernelFrom(6, 6) && !strings.Contains(os.Getenv("RFS_TEST_MOUNT"), "kernel=")
}

func (c *caller) load() error {
	_, b, err := c.mapped()
	c.Text = describe(bytes.Clone(b))
	return err
}

func (c *caller) store() error {
	all, b, err := c.mapped()
	if err != nil {
		return err
	}
	for i, x := range data(len(b), c.num(4)) {
		if i%max(1, c.num(3)) == 0 {
			b[i] = x
		}
	}
	return unix.Msync(all, unix.MS_SYNC)
}
