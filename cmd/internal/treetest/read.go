package treetest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// A Tree maps each path, like "/a/f", to its Facts. The top directory has the path "".
type Tree map[string]Facts

// Facts holds a file's properties under the keys "type", "mode", "owner", "mtime", "content", "inode" and "first
// name", plus a key for each extended attribute and ACL. The type is a letter of fs.FileMode. The first name is the
// alphabetically first path with the same inode.
type Facts map[string]string

// IsDir reports whether the name exists and is a directory.
func (f Facts) IsDir() bool { return f["type"] == "d" }

// IsSpecial reports whether the name is a device, a pipe or a socket.
func (f Facts) IsSpecial() bool { return strings.ContainsAny(f["type"], "DpS") }

// Agree reports whether f and other have the same values for the given keys.
func (f Facts) Agree(other Facts, keys ...string) bool {
	return !slices.ContainsFunc(keys, func(key string) bool { return f[key] != other[key] })
}

// AddAttributes copies from other the extended attributes and ACLs that f lacks.
func (f Facts) AddAttributes(other Facts) {
	for key, value := range other {
		if f[key] == "" && strings.Contains(key, ".") {
			if f[key] = value; key == accessACL {
				f[key] = withMode(value, f["mode"])
			}
		}
	}
}

const accessACL = "system.posix_acl_access"

// withMode returns an ACL after chmod, which sets its first entry and the last two: owner, mask and others.
func withMode(acl, mode string) string {
	const header, entry, rights = len("0x02000000"), 16, 5 // in hex digits
	b := []byte(acl)
	b[header+rights], b[len(b)-2*entry+rights], b[len(b)-entry+rights] = mode[1], mode[2], mode[3]
	return string(b)
}

// Names returns all paths of the file at a path, in order.
func (t Tree) Names(path string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t)), func(other string) bool { return !t[other].Agree(t[path], "first name") })
}

// Detach makes a path count as a separate file rather than a hard link.
func (t Tree) Detach(path string) {
	others := slices.DeleteFunc(t.Names(path), func(other string) bool { return other == path })
	for _, other := range others {
		t[other]["first name"] = others[0]
	}
	t[path]["first name"] = path
}

// Read returns a tree, which is empty if top does not exist.
func Read(t testing.TB, top string) Tree {
	tree := Tree{}
	if _, err := os.Lstat(top); errors.Is(err, fs.ErrNotExist) {
		return tree
	}
	walk(t, top, func(path string, info fs.FileInfo) {
		st, name, f := info.Sys().(*syscall.Stat_t), path[len(top):], attributes(t, path)
		f["type"], f["inode"] = strings.TrimSuffix(info.Mode().Type().String(), "---------"), identity(t, path)
		f["mode"], f["owner"], f["mtime"] = fmt.Sprintf("%04o", st.Mode&0o7777), fmt.Sprint(st.Uid, ":", st.Gid), "now"
		if info.ModTime().Before(backdatedBefore) {
			f["mtime"] = info.ModTime().UTC().String()
		}
		switch {
		case isFile(info):
			f["content"] = content(t, path, info.Size())
		case info.Mode()&fs.ModeDevice != 0:
			f["content"] = fmt.Sprint(unix.Major(st.Rdev), ",", unix.Minor(st.Rdev))
		case info.Mode()&fs.ModeSymlink != 0:
			target, err := os.Readlink(path)
			check(t, err)
			f["content"] = target
		}
		tree[name] = f
	})
	first := map[string]string{}
	for _, path := range slices.Sorted(maps.Keys(tree)) {
		inode := tree[path]["inode"]
		first[inode] = cmp.Or(first[inode], path)
		tree[path]["first name"] = first[inode]
	}
	return tree
}

// identity returns a unique ID for a file. It includes the birth time, because ext4 reuses inode numbers at once.
func identity(t testing.TB, path string) string {
	var st unix.Statx_t
	check(t, unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO|unix.STATX_BTIME, &st))
	return fmt.Sprint(st.Dev_major, st.Dev_minor, st.Ino, st.Btime)
}

func attributes(t testing.TB, path string) Facts {
	f, buf := Facts{}, make([]byte, 4096)
	n, err := unix.Llistxattr(path, buf)
	check(t, err)
	for name := range strings.SplitSeq(string(buf[:n]), "\x00") {
		if name != "" && name != "security.selinux" { // the label depends on the file's location
			n, err := unix.Lgetxattr(path, name, buf)
			check(t, err)
			f[name] = fmt.Sprintf("0x%x", buf[:n])
		}
	}
	return f
}

// content describes a file by its size and a checksum of its nonzero blocks. File systems round holes differently, so
// it records only whether holes make up more than a quarter of a large file.
func content(t testing.TB, path string, size int64) string {
	f, err := os.Open(path)
	check(t, err)
	defer f.Close()
	const block = 64 << 10
	sum, buf, stored := crc32.NewIEEE(), make([]byte, min(block, size)), int64(0)
	for at := int64(0); at < size; at += block {
		if at, err = f.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			break
		}
		check(t, err)
		at -= at % block
		n, err := f.ReadAt(buf, at)
		if !errors.Is(err, io.EOF) {
			check(t, err)
		}
		if stored += int64(n); bytes.Count(buf[:n], []byte{0}) < n {
			fmt.Fprintf(sum, "%d %s", at, buf[:n])
		}
	}
	return fmt.Sprintf("%d bytes, CRC %08x, large holes: %v", size, sum.Sum32(), size >= sparseSize && stored < size*3/4)
}

// Diff returns a line for each difference between two trees. The numbers of inodes do not count.
func Diff(got, want Tree) (lines []string) {
	for _, path := range keysOf(got, want) {
		switch g, w := got[path], want[path]; {
		case g == nil:
			lines = append(lines, fmt.Sprintf("%q (%s) is missing", path, w["type"]))
		case w == nil:
			lines = append(lines, fmt.Sprintf("%q (%s) should not be there", path, g["type"]))
		case g["type"] != w["type"]:
			lines = append(lines, fmt.Sprintf("%q has the type %s, want %s", path, g["type"], w["type"]))
		default:
			for _, key := range keysOf(g, w) {
				if g[key] != w[key] && key != "inode" {
					lines = append(lines, fmt.Sprintf("%q (%s): %s is %q, want %q", path, g["type"], key, g[key], w[key]))
				}
			}
		}
	}
	return lines
}

func keysOf[M ~map[string]V, V any](a, b M) []string {
	both := maps.Clone(a)
	maps.Copy(both, b)
	return slices.Sorted(maps.Keys(both))
}
