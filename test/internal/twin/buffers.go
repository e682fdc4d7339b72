package twin

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// These steps use a shared mapping as the buffer of a read or write. The kernel pins the mapping's pages, while other
// steps cause them to be invalidated.

// readInto reads from a second handle into the mapping of the first.
func (c *caller) readInto() error {
	all, b, err := c.mapped()
	if err != nil || c.isSameFile(0, 3) { // the result of overlapping ranges is not defined
		return err
	}
	n, err := c.readAt(c.fd(3), b, int64(c.num(4)))
	if err != nil {
		return err
	}
	c.Text = describe(bytes.Clone(b[:n]))
	return unix.Msync(all, unix.MS_SYNC)
}

// writeFrom writes from the mapping of the first handle to a second.
func (c *caller) writeFrom() error {
	_, b, err := c.mapped()
	if err != nil || c.isSameFile(0, 3) {
		return err
	}
	_, err = c.writeAt(c.fd(3), b, int64(c.num(4)))
	return err
}

func (c *caller) isSameFile(i, k int) bool {
	var a, b unix.Stat_t
	return unix.Fstat(c.fd(i), &a) == nil && unix.Fstat(c.fd(k), &b) == nil && a.Ino == b.Ino
}

// addMerge adds a merge step. Each program merges into its own third of the common file, or into a file of its own.
func (g *generator) addMerge() {
	const third, most = canvas / 3, 100 << 10
	how, off, n := pick(g, "mount", "disk"), int(g.who[0]-'a')*third+g.IntN(third-most), g.IntN(most)
	if how == "disk" {
		off, n = off&^4095, n&^4095
	}
	if g.oneIn(3) {
		g.add("mergealone", "merged-"+g.who, how, off, n, g.next())
	} else {
		g.add("merge", "merged", how, off, n, g.next())
	}
}

// merge reads an input straight into a part of a mapped file, and checks that the mapping and the file have its bytes.
// Only where other nodes have had the pages dropped may the mapping need msync. The file must get the bytes without.
func (c *caller) merge() error {
	off, want := c.num(2), data(c.num(3), c.num(4))
	dir := "."
	if c.Args[1] == "disk" {
		dir = "/var/tmp"
	}
	in, err := os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		return err
	}
	defer in.Close()
	if _, err := in.Write(want); err != nil {
		return err
	}
	if c.Args[1] == "disk" {
		_, _ = unix.FcntlInt(in.Fd(), unix.F_SETFL, unix.O_DIRECT) // without O_DIRECT support, the bytes are copied
	}
	return withFile(c.Args[0], unix.O_RDWR, func(fd int) error {
		m, err := unix.Mmap(fd, 0, canvas, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return err
		}
		part, stored := m[off:][:len(want)], make([]byte, len(want))
		_, err = c.readAt(int(in.Fd()), part, 0)
		inMapping := bytes.Equal(part, want)
		if err == nil && !inMapping && c.Call != "mergealone" { // the kernel may have read a page again during the call (docs/user/coherence.md)
			err = unix.Msync(m, unix.MS_SYNC)
			inMapping = bytes.Equal(part, want)
		}
		if err = errors.Join(err, unix.Munmap(m)); err == nil {
			_, err = unix.Pread(fd, stored, int64(off))
		}
		if inFile := bytes.Equal(stored, want); err == nil && !(inMapping && inFile) {
			err = fmt.Errorf("bytes of the input are missing: the mapping has them: %v, the file: %v", inMapping, inFile)
		}
		return err
	})
}
