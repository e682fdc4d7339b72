package transfer

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/internal/tree/access"
)

// copyAttrs gives an open copy the owner, the extended attributes, the mode and the mtime of its source, in that order: a
// new owner clears capabilities and set-ID bits, and an ACL changes the mode. It changes only what differs.
func (c *stageCopy) copyAttrs(path string, source content, want fs.FileInfo, out *os.File) error {
	have, err := out.Stat()
	if err != nil {
		return err
	}
	mode, err := c.copyOwner(want, have, out.Chown)
	if err != nil {
		return err
	}
	if path == "." && c.group >= 0 { // the destination goes on giving its group
		mode |= syscall.S_ISGID
	}
	var lost error
	if in, local := source.(*os.File); local {
		mode, lost = c.copyXattrs(path, in, out, mode)
	}
	if have, err = out.Stat(); err == nil && modeBits(have) != mode {
		err = out.Chmod(access.FileMode(mode))
	}
	if err == nil && !have.ModTime().Equal(want.ModTime()) {
		err = setMtime(out, want)
	}
	return errors.Join(lost, err)
}

// copyNameAttrs is copyAttrs for symbolic links and special files, which cannot be opened for reading.
func (c *stageCopy) copyNameAttrs(n staged) error {
	have, err := c.to.Lstat(n.path)
	if err != nil {
		return err
	}
	mode, err := c.copyOwner(n.info, have, func(uid, gid int) error { return c.to.Lchown(n.path, uid, gid) })
	if err == nil && have.Mode().Type() != fs.ModeSymlink {
		err = c.copySpecialMode(n.path, mode)
	}
	if err == nil && !have.ModTime().Equal(n.info.ModTime()) {
		err = c.to.SetLinkTime(n.path, n.info.ModTime().UnixNano())
	}
	return err
}

// copySpecialMode gives a special file its ACL and its mode.
func (c *stageCopy) copySpecialMode(path string, mode uint32) error {
	in, err := c.from.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := c.to.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer out.Close()
	mode, err = c.copyXattrs(path, in, out, mode)
	return errors.Join(err, unix.Chmod(access.PathOf(out), mode))
}

// copyOwner gives a copy the owner and the group that this process may give. It returns the mode for the copy: a file loses a
// set-ID bit that would mean somebody else now.
func (c *stageCopy) copyOwner(want, have fs.FileInfo, chown func(uid, gid int) error) (mode uint32, err error) {
	source, old := access.StatOf(want), access.StatOf(have)
	uid, gid := old.Uid, source.Gid
	if access.KeepsOwners() {
		uid = source.Uid
	}
	if c.group >= 0 {
		gid = uint32(c.group)
	}
	if uid != old.Uid || gid != old.Gid {
		if err := chown(int(uid), int(gid)); err != nil && (access.KeepsOwners() || errors.Is(err, syscall.EDQUOT)) {
			return 0, err
		} else if err != nil { // the user is not in that group
			gid = old.Gid
		}
	}
	mode = modeBits(want)
	if !want.IsDir() && uid != source.Uid {
		mode &^= syscall.S_ISUID
	}
	if !want.IsDir() && gid != source.Gid {
		mode &^= syscall.S_ISGID
	}
	return mode, nil
}

// setMtime is futimens(3), which package unix lacks.
func setMtime(f *os.File, of fs.FileInfo) error {
	mtime, err := unix.TimeToTimespec(of.ModTime())
	if err != nil {
		return err
	}
	times := [2]unix.Timespec{{Nsec: unix.UTIME_OMIT}, mtime}
	if _, _, errno := unix.Syscall6(unix.SYS_UTIMENSAT, f.Fd(), 0, uintptr(unsafe.Pointer(&times)), 0, 0, 0); errno != 0 {
		return os.NewSyscallError("futimens", errno)
	}
	return nil
}

// copyXattrs makes the extended attributes and ACLs of a copy equal those of its source. It returns the mode for the copy, which is
// narrower if the ACL is lost. Its errors do not wrap: ENOSPC means here that one value is too large, not that the disk is full.
func (c *stageCopy) copyXattrs(path string, in, out *os.File, mode uint32) (_ uint32, lost error) {
	want, err := access.XattrsOf(in)
	if err != nil {
		return mode, err
	}
	have, err := access.XattrsOf(out)
	if err != nil {
		return mode, err
	}
	for name := range have {
		if _, ok := want[name]; !ok { // such as an ACL that the copy has inherited
			lost = errors.Join(lost, access.ChangeXattr(out, name, func(p string) error { return unix.Removexattr(p, name) }))
		}
	}
	for name, value := range want {
		if old, ok := have[name]; ok && bytes.Equal(old, value) {
			continue
		}
		err := access.ChangeXattr(out, name, func(p string) error { return unix.Setxattr(p, name, value, 0) })
		if err != nil && name == access.AccessACL {
			mode &^= 0o070 &^ (access.GroupPermissions(value) << 3)
		}
		if !errors.Is(err, errors.ErrUnsupported) {
			lost = errors.Join(lost, err)
		} else if _, said := c.dropped.LoadOrStore(name, true); !said && c.Dropped != nil {
			c.Dropped(path, name)
		}
	}
	if lost != nil {
		return mode, errors.New(strings.ReplaceAll(lost.Error(), "\n", "; "))
	}
	return mode, nil
}

// hasOnlyMode reports whether permissions, a group and an mtime are all that copyAttrs would give a new file of this process.
func hasOnlyMode(in *original) bool {
	if st := access.StatOf(in.info); st.Mode&0o7000 != 0 || access.KeepsOwners() && (st.Uid != 0 || int(st.Gid) != os.Getegid()) {
		return false
	}
	f, local := in.content.(*os.File)
	if !local {
		return true
	}
	all, err := access.XattrsOf(f)
	return err == nil && len(all) == 0
}

// givesNothing reports whether new files inherit no ACL from a directory, and no group that they should not have.
func (c *stageCopy) givesNothing(dir *os.File) bool {
	info, err := dir.Stat()
	if err != nil || info.Mode()&fs.ModeSetgid != 0 && int(access.StatOf(info).Gid) != c.group {
		return false
	}
	_, err = unix.Fgetxattr(int(dir.Fd()), access.DefaultACL, nil)
	return errors.Is(err, syscall.ENODATA) || errors.Is(err, errors.ErrUnsupported)
}
