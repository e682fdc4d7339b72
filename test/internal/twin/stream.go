package twin

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// File systems list a directory in different orders. So a program accumulates the entries that it reads from a
// directory stream, and only the complete listing is compared.

// A dirent is an entry that a program has read.
type dirent struct {
	name string
	next int64 // the position after this entry, as telldir returns it
}

// stream reads a directory in pieces and goes back in it, while others make and remove names that begin with t.
func (g *generator) stream() {
	dir := g.newName(g.dir(), "l")
	g.add("mkdir", dir, "0777")
	var touched []string
	for range 3 + g.IntN(pick(g, 10, 10, 60)) {
		touched = append(touched, g.newName(dir, "t"))
		g.add("mknod", pick(g, g.newName(dir, "k"), touched[len(touched)-1]), octal(unix.S_IFREG|0o644))
	}
	g.add("open", "dir", dir, "r,directory")
	other := g.anyone()
	for range 2 + g.IntN(4) {
		g.add("readdir", "dir", 1+g.IntN(len(touched)/2))
		g.addFor(other, "unlink", pick(g, touched...))
		g.addFor(other, "put", g.newName(dir, "t"), 10, g.next())
		if g.oneIn(2) {
			g.add("seekdir", "dir", g.IntN(len(touched)))
		}
	}
	g.add("listed", "dir", "k*")
	g.add("seekdir", "dir", 0)
	g.add("listed", "dir", "*")
	g.add("close", "dir")
}

// readdir reads up to n more entries.
func (c *caller) readdir(n int) error {
	const offAt, lengthAt, nameAt = 8, 16, 19 // in a struct linux_dirent64
	h := c.handle(0)
	for buf := make([]byte, 300); n > 0; {
		size, err := unix.Getdents(h.fd, buf)
		if err != nil || size == 0 {
			return err
		}
		for b := buf[:size]; len(b) > 0; b, n = b[binary.NativeEndian.Uint16(b[lengthAt:]):], n-1 {
			if n == 0 {
				return h.seekdir(len(h.read))
			}
			name, _, _ := bytes.Cut(b[nameAt:], []byte{0})
			h.read = append(h.read, dirent{string(name), int64(binary.NativeEndian.Uint64(b[offAt:]))})
		}
	}
	return nil
}

func (c *caller) seekdir() error {
	h := c.handle(0)
	return h.seekdir(min(max(0, c.num(1)), len(h.read)))
}

// seekdir seeks to the position after the first n entries, and forgets the later ones.
func (h *handle) seekdir(n int) error {
	var at int64
	if h.read = h.read[:n]; n > 0 {
		at = h.read[n-1].next
	}
	_, err := unix.Seek(h.fd, at, io.SeekStart)
	return err
}

// listed reads to the end, and gives the names of the whole stream that match a pattern.
func (c *caller) listed() error {
	if err := c.readdir(math.MaxInt); err != nil {
		return err
	}
	var names []string
	for _, e := range c.handle(0).read {
		if ok, err := path.Match(c.Args[1], e.name); err != nil {
			return err
		} else if ok {
			names = append(names, e.name)
		}
	}
	slices.Sort(names)
	c.Text = fmt.Sprint(names)
	return nil
}
