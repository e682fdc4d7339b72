package access

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	AccessACL  = "system.posix_acl_access"
	DefaultACL = "system.posix_acl_default"
)

// ChangeXattr calls change. The attributes of users need a writable file, so it makes a read-only one writable for its owner.
func ChangeXattr(f *os.File, name string, change func(path string) error) error {
	err := change(PathOf(f))
	if errors.Is(err, syscall.EACCES) {
		if info, serr := f.Stat(); serr == nil && os.Chmod(PathOf(f), info.Mode()|0o200) == nil {
			err = change(PathOf(f))
		}
	}
	if err != nil {
		return fmt.Errorf("attribute %s: %w", name, err)
	}
	return nil
}

// GroupPermissions returns what an ACL gives the file's group. The group bits of the mode show the ACL's mask, which can be more.
// An ACL is a version of 4 bytes, and entries of a tag (2 bytes), permissions (2) and an ID (4).
func GroupPermissions(acl []byte) uint32 {
	const groupTag = 4
	for i := 4; i+8 <= len(acl); i += 8 {
		if binary.LittleEndian.Uint16(acl[i:]) == groupTag {
			return uint32(acl[i+2] & 7)
		}
	}
	return 0
}

// isCopied reports whether a staging copies the extended attribute of this name.
func isCopied(name string) bool {
	switch {
	case isOfPlace(name):
		return false
	case name == AccessACL, name == DefaultACL:
		return true
	}
	return strings.HasPrefix(name, "user.") || KeepsOwners() && (strings.HasPrefix(name, "trusted.") || strings.HasPrefix(name, "security."))
}

// isOfPlace reports whether an extended attribute describes the place of a file, and not the file.
func isOfPlace(name string) bool { return name == "user.rfs.expires" || name == "security.selinux" }

// XattrsOf returns the extended attributes that a staging copies.
func XattrsOf(f *os.File) (map[string][]byte, error) {
	path := PathOf(f)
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
