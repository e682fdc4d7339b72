package access

import (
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

// changeXattr calls change. Changing a "user." attribute needs write permission, so changeXattr makes a read-only
// file writable for its owner if necessary.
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

// isCopied reports whether a copy gets the extended attribute of this name.
func isCopied(name string) bool {
	switch {
	case isOfLocation(name):
		return false
	case name == AccessACL, name == DefaultACL:
		return true
	}
	return strings.HasPrefix(name, "user.") || KeepsOwners() && (strings.HasPrefix(name, "trusted.") || strings.HasPrefix(name, "security."))
}

// isOfLocation reports whether an extended attribute describes the location of a file, and not the file.
func isOfLocation(name string) bool { return name == "user.rfs.expires" || name == "security.selinux" }

// xattrsOf returns the extended attributes that a copy gets.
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

// sized calls a function that reads extended attributes with a buffer that is large enough. It tries a small buffer
// first, because most values are far below Linux's limit of 64 KiB.
func sized(read func([]byte) (int, error)) ([]byte, error) {
	b := make([]byte, 256)
	n, err := read(b)
	if errors.Is(err, syscall.ERANGE) {
		b = make([]byte, 64<<10)
		n, err = read(b)
	}
	return b[:max(n, 0)], err
}
