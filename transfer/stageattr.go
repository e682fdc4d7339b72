package transfer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"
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
		err = out.Chmod(FileMode(mode))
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
		err = c.to.setLinkTime(n.path, n.info.ModTime().UnixNano())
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
	return errors.Join(err, unix.Chmod(pathOf(out), mode))
}

// pathOf returns a path of an open file. The calls that take a descriptor refuse one of O_PATH.
func pathOf(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }

// copyOwner gives a copy the owner and the group that this process may give. It returns the mode for the copy: a file loses a
// set-ID bit that would mean somebody else now.
func (c *stageCopy) copyOwner(want, have fs.FileInfo, chown func(uid, gid int) error) (mode uint32, err error) {
	source, old := statOf(want), statOf(have)
	uid, gid := old.Uid, source.Gid
	if keepsOwners() {
		uid = source.Uid
	}
	if c.group >= 0 {
		gid = uint32(c.group)
	}
	if uid != old.Uid || gid != old.Gid {
		if err := chown(int(uid), int(gid)); err != nil && (keepsOwners() || errors.Is(err, syscall.EDQUOT)) {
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
	want, err := xattrsOf(in)
	if err != nil {
		return mode, err
	}
	have, err := xattrsOf(out)
	if err != nil {
		return mode, err
	}
	for name := range have {
		if _, ok := want[name]; !ok { // such as an ACL that the copy has inherited
			lost = errors.Join(lost, changeXattr(out, name, func(p string) error { return unix.Removexattr(p, name) }))
		}
	}
	for name, value := range want {
		if old, ok := have[name]; ok && bytes.Equal(old, value) {
			continue
		}
		err := changeXattr(out, name, func(p string) error { return unix.Setxattr(p, name, value, 0) })
		if err != nil && name == accessACL {
			mode &^= 0o070 &^ (groupPermissions(value) << 3)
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

// changeXattr calls change. The attributes of users need a writable file, so it makes a read-only one writable for its owner.
func changeXattr(f *os.File, name string, change func(path string) error) error {
	err := change(pathOf(f))
	if errors.Is(err, syscall.EACCES) {
		if info, serr := f.Stat(); serr == nil && os.Chmod(pathOf(f), info.Mode()|0o200) == nil {
			err = change(pathOf(f))
		}
	}
	if err != nil {
		return fmt.Errorf("attribute %s: %w", name, err)
	}
	return nil
}

// groupPermissions returns what an ACL gives the file's group. The group bits of the mode show the ACL's mask, which can be more.
// An ACL is a version of 4 bytes, and entries of a tag (2 bytes), permissions (2) and an ID (4).
func groupPermissions(acl []byte) uint32 {
	const groupTag = 4
	for i := 4; i+8 <= len(acl); i += 8 {
		if binary.LittleEndian.Uint16(acl[i:]) == groupTag {
			return uint32(acl[i+2] & 7)
		}
	}
	return 0
}

// hasOnlyMode reports whether permissions, a group and an mtime are all that copyAttrs would give a new file of this process.
func hasOnlyMode(in *original) bool {
	if st := statOf(in.info); st.Mode&0o7000 != 0 || keepsOwners() && (st.Uid != 0 || int(st.Gid) != os.Getegid()) {
		return false
	}
	f, local := in.content.(*os.File)
	if !local {
		return true
	}
	all, err := xattrsOf(f)
	return err == nil && len(all) == 0
}

// givesNothing reports whether new files inherit no ACL from a directory, and no group that they should not have.
func (c *stageCopy) givesNothing(dir *os.File) bool {
	info, err := dir.Stat()
	if err != nil || info.Mode()&fs.ModeSetgid != 0 && int(statOf(info).Gid) != c.group {
		return false
	}
	_, err = unix.Fgetxattr(int(dir.Fd()), defaultACL, nil)
	return errors.Is(err, syscall.ENODATA) || errors.Is(err, errors.ErrUnsupported)
}

// isCopied reports whether a staging copies the extended attribute of this name.
func isCopied(name string) bool {
	switch {
	case isOfPlace(name):
		return false
	case name == accessACL, name == defaultACL:
		return true
	}
	return strings.HasPrefix(name, "user.") || keepsOwners() && (strings.HasPrefix(name, "trusted.") || strings.HasPrefix(name, "security."))
}

// isOfPlace reports whether an extended attribute describes the place of a file, and not the file.
func isOfPlace(name string) bool { return name == "user.rfs.expires" || name == "security.selinux" }

// xattrsOf returns the extended attributes that a staging copies.
func xattrsOf(f *os.File) (map[string][]byte, error) {
	path := pathOf(f)
	names, err := sized(func(b []byte) (int, error) { return unix.Listxattr(path, b) })
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return nil, fmt.Errorf("list attributes: %w", err)
	}
	all := map[string][]byte{}
	for name := range strings.SplitSeq(string(names), "\x00") {
		if !isCopied(name) {
			continue
		}
		value, err := sized(func(b []byte) (int, error) { return unix.Getxattr(path, name, b) })
		if err == nil {
			all[name] = value
		} else if !errors.Is(err, syscall.ENODATA) {
			return nil, fmt.Errorf("attribute %s: %w", name, err)
		}
	}
	return all, nil
}

// sized returns what a call for extended attributes reads. Most values are short, and Linux allows 64 KiB.
func sized(read func([]byte) (int, error)) ([]byte, error) {
	b := make([]byte, 256)
	n, err := read(b)
	if errors.Is(err, syscall.ERANGE) {
		b = make([]byte, 64<<10)
		n, err = read(b)
	}
	return b[:max(n, 0)], err
}
