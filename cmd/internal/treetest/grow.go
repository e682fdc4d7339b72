// Package treetest generates random trees for copy tests, and reads back every property that a copy can preserve. A
// seed produces the same tree, with the same mtimes, on any file system. The package needs root.
package treetest

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Fixed is the prefix of names, such as mount points, that a Gardener never picks for a change. This includes
// everything below them. The top-level directories of a tree are never renamed either.
const Fixed = "fixed-"

// names has plain names, awkward ones, and those that resemble the temporary files of rfs.
var names = []string{
	"f", "g", "out", "tmp", "run7", "run8", "x.o", "y.o", "r.h5", "s.h5", "a b", "-n", "é\xff", "new\nline", "a:b", strings.Repeat("long", 63),
	".rfs-sync-exclude", ".rfs-sync-0123456789abcdef", ".rfs-part-0123456789abcdef", ".rfs-link-1", ".rfs-staging", "m.part-1-of-8",
}

// A Gardener changes one tree.
type Gardener struct {
	t   testing.TB
	r   *rand.Rand
	top string
}

// New returns a Gardener for a directory that exists. Each step of a seed has its own random numbers.
func New(t testing.TB, top string, seed, step uint64) *Gardener {
	return &Gardener{t, rand.New(rand.NewPCG(seed, step)), top}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func pick[T any](g *Gardener, from ...T) T { return from[g.r.IntN(len(from))] }

// Grow adds names of each type, and gives some of them owners, modes, ACLs and attributes.
func (g *Gardener) Grow() {
	for range 4 {
		check(g.t, os.Mkdir(g.fresh(), 0o755))
	}
	for range 12 {
		g.write(g.fresh())
	}
	holes := g.fresh()
	g.writeAt(holes, 100, pick[int64](g, 0, 9<<20+1, sparseSize-100))
	check(g.t, os.Truncate(holes, sparseSize))
	for _, typ := range []uint32{unix.S_IFIFO, unix.S_IFSOCK, unix.S_IFCHR, unix.S_IFBLK} {
		g.mknod(g.fresh(), typ)
	}
	for range 3 {
		g.symlink(g.fresh())
		check(g.t, os.Link(g.some(isFile), g.fresh()))
		g.adorn()
	}
	g.stamp()
}

// Change makes a change of each kind.
func (g *Gardener) Change() {
	g.write(g.fresh())
	g.write(g.some(isSmall))
	g.writeAt(g.some(isSmall), 1, 0)
	g.writeAt(g.some(isLarge), 10, pick[int64](g, 5, 5<<20))
	check(g.t, os.Link(g.some(isSmall), g.fresh()))
	check(g.t, os.Remove(g.some(isSmall)))
	for _, kind := range []func(fs.FileInfo) bool{isFile, isInnerDir} {
		if from, to := g.some(kind), g.fresh(); !strings.HasPrefix(to, from+"/") {
			check(g.t, os.Rename(from, to))
		}
	}
	for range 2 { // another type, or another target or device, under the same name
		name := g.some(func(i fs.FileInfo) bool { return !i.IsDir() && !isLarge(i) })
		check(g.t, os.Remove(name))
		pick(g, g.write, g.symlink, g.mkdirWithFile, func(name string) { g.mknod(name, unix.S_IFCHR) })(name)
	}
	g.adorn()
	g.stamp()
}

// GiveTo changes the tree so that the user could have created it and can read it. This removes all device files.
func (g *Gardener) GiveTo(user int) {
	walk(g.t, g.top, func(path string, info fs.FileInfo) {
		check(g.t, os.Lchown(path, user, user))
		if info.Mode()&fs.ModeDevice != 0 {
			check(g.t, os.Remove(path))
		} else if info.IsDir() {
			check(g.t, os.Chmod(path, info.Mode()|0o500))
		}
	})
	g.stamp()
}

const sparseSize = 13 << 20 // above the size from which sync patches a file

func isFile(i fs.FileInfo) bool      { return i.Mode().IsRegular() }
func isLarge(i fs.FileInfo) bool     { return isFile(i) && i.Size() >= sparseSize }
func isSmall(i fs.FileInfo) bool     { return isFile(i) && !isLarge(i) }
func isFileOrDir(i fs.FileInfo) bool { return isFile(i) || i.IsDir() }
func isInnerDir(i fs.FileInfo) bool  { return i.IsDir() && slices.Contains(names, i.Name()) }

// some returns a random path that satisfies kind: an entry that a Gardener has made, or a directory at the top.
func (g *Gardener) some(kind func(fs.FileInfo) bool) string {
	var all []string
	walk(g.t, g.top, func(path string, info fs.FileInfo) {
		if path != g.top && !strings.Contains(path[len(g.top):], Fixed) && (info.IsDir() || slices.Contains(names, info.Name())) && kind(info) {
			all = append(all, path)
		}
	})
	return pick(g, all...)
}

// fresh returns a path that does not exist yet.
func (g *Gardener) fresh() string {
	for {
		path := filepath.Join(g.some(fs.FileInfo.IsDir), pick(g, names...))
		if _, err := os.Lstat(path); err != nil {
			return path
		}
	}
}

func (g *Gardener) write(path string) {
	check(g.t, os.WriteFile(path, g.bytes(pick(g, 0, 1, 100, 100, 5000, 140_000)), 0o644))
}

func (g *Gardener) writeAt(path string, n int, at int64) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	check(g.t, err)
	_, err = f.WriteAt(g.bytes(n), at)
	check(g.t, err)
	check(g.t, f.Close())
}

func (g *Gardener) bytes(n int) (b []byte) {
	for len(b) < n {
		b = binary.LittleEndian.AppendUint64(b, g.r.Uint64())
	}
	return b[:n]
}

func (g *Gardener) mkdirWithFile(path string) {
	check(g.t, os.Mkdir(path, 0o755))
	g.write(filepath.Join(path, pick(g, names...)))
}

func (g *Gardener) symlink(path string) {
	check(g.t, os.Symlink(pick(g, ".", "..", "f", "../out", "nowhere"), path))
}

// mknod uses a major number that is reserved for experiments, so that a copier that opens the device reaches no
// driver.
func (g *Gardener) mknod(path string, typ uint32) {
	check(g.t, unix.Mknod(path, typ|0o640, int(unix.Mkdev(60, g.r.Uint32N(300)))))
}

// adorn sets an owner, a mode, an extended attribute and both kinds of ACL, each on a randomly chosen path.
func (g *Gardener) adorn() {
	check(g.t, os.Lchown(g.some(func(fs.FileInfo) bool { return true }), pick(g, 0, 1201, 1202), pick(g, 0, 1300)))
	check(g.t, unix.Chmod(g.some(isFileOrDir), pick[uint32](g, 0o600, 0o500, 0o775, 0o2770, 0o4755, 0o1777)))
	check(g.t, unix.Setxattr(g.some(isFileOrDir), fmt.Sprint("user.k", g.r.IntN(3)), g.bytes(pick(g, 0, 4, 40)), 0))
	check(g.t, unix.Setxattr(g.some(isFileOrDir), accessACL, g.acl(), 0))
	check(g.t, unix.Setxattr(g.some(fs.FileInfo.IsDir), "system.posix_acl_default", g.acl(), 0))
}

// acl returns an ACL, in the kernel's encoding, that grants access to one other user but not to the file's group.
func (g *Gardener) acl() []byte {
	const version, owner, user, group, mask, other, nobody = 2, 0x01, 0x02, 0x04, 0x10, 0x20, 1<<32 - 1
	rights := pick[uint64](g, 4, 6, 7)
	b := binary.LittleEndian.AppendUint32(nil, version)
	for _, e := range [][3]uint64{{owner, 7, nobody}, {user, rights, 1210 + g.r.Uint64N(3)}, {group, 0, nobody}, {mask, rights, nobody}, {other, 0, nobody}} {
		b = binary.LittleEndian.AppendUint64(b, e[0]|e[1]<<16|e[2]<<32)
	}
	return b
}

// backdatedBefore is later than each mtime that stamp sets.
var backdatedBefore = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)

// stamp gives each name that has changed a random mtime in the past.
func (g *Gardener) stamp() {
	walk(g.t, g.top, func(path string, info fs.FileInfo) {
		if at := unix.NsecToTimespec(g.r.Int64N(backdatedBefore.UnixNano())); info.ModTime().After(backdatedBefore) {
			check(g.t, unix.UtimesNanoAt(unix.AT_FDCWD, path, []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW))
		}
	})
}

// walk visits a tree in the order of its names.
func walk(t testing.TB, top string, visit func(path string, info fs.FileInfo)) {
	check(t, filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			visit(path, info)
		}
		return err
	}))
}
