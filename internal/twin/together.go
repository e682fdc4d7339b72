package twin

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Programs that run together have no order that the twin could follow. So their bytes prove themselves:
//
//	log, tail        a file of records, which each say what bytes they have
//	publish, fetch   a file of one record, which is replaced by rename and has its head as an attribute
//	paint, view      a file whose bytes each say their offset, and who wrote them
//	count            a number that grows under a lock

// canvas is the size of a file for paint.
const canvas = 3 * stripe

func generateTogether(g *generator) {
	name := func() string { return path.Join(pick(g, ".", "x", "y", "x/y"), pick(g, "x", "y", "z")) }
	for range 400 {
		g.who = pick(g, "a", "b", "c")
		switch g.IntN(12) {
		case 0:
			g.add("log", "log", g.IntN(pick(g, 100, 100, 70000)), g.next())
		case 1:
			g.add("tail", "log")
		case 2:
			g.add("publish", "result", g.size(), g.next())
		case 3:
			g.add("fetch", "result")
		case 4:
			g.add("paint", "canvas", pick(g, "write", "write", "map"), g.size()%canvas, g.size()%(200<<10), 1+g.IntN(7))
		case 5:
			g.add("view", "canvas", g.size()%canvas, g.size())
		case 6:
			how := pick(g, "flock", "fcntl")
			g.add("count", how, how)
		case 7:
			g.add("mkdir", name(), "0777")
		case 8:
			g.add("rename", name(), name(), 0)
		case 9:
			g.add(pick(g, "rmdir", "unlink"), name())
		case 10:
			g.add(pick(g, "put", "append"), name(), g.IntN(5000), g.next())
		case 11:
			g.add(pick(g, "stat", "list", "xattrs"), name())
			g.add(pick(g, "chmod", "truncate"), name(), "0777")
			g.add("link", name(), name())
		}
	}
}

// possibleErrors are the errors that one machine can give while others change the names.
var possibleErrors = map[string]string{
	"mkdir": "ENOENT ENOTDIR EEXIST", "rmdir": "ENOENT ENOTDIR ENOTEMPTY", "unlink": "ENOENT ENOTDIR EISDIR", "link": "ENOENT ENOTDIR EEXIST EPERM",
	"rename": "ENOENT ENOTDIR EISDIR ENOTEMPTY EINVAL", "put": "ENOENT ENOTDIR EISDIR", "append": "ENOENT ENOTDIR EISDIR",
	"truncate": "ENOENT ENOTDIR EISDIR", "stat": "ENOENT ENOTDIR", "chmod": "ENOENT ENOTDIR", "xattrs": "ENOENT ENOTDIR",
	"list": "ENOENT ENOTDIR ESTALE", // docs/posix.md: an open directory that another client removed
}

func (r *run) together(steps []Step) error {
	if err := r.prepareTogether(steps); err != nil {
		return err
	}
	var running sync.WaitGroup
	results := make([]result, len(steps))
	for at, p := range r.programs {
		running.Go(func() {
			for i, s := range steps {
				if s.Who == at.who && tools[s.Call] == "" {
					r.watchdog.Reset(patience)
					results[i] = p.take(s)
				}
			}
		})
	}
	running.Wait()
	var found []error
	failed := map[string]bool{}
	for i, s := range steps {
		if e := results[i].Errno; e != "" && !slices.Contains(strings.Fields(possibleErrors[s.Call]), e) && !failed[s.Call] {
			failed[s.Call], found = true, append(found, differs(s.Call, "step %d, %v: %s", i+1, s, e))
		}
	}
	t, err := r.lastTree()
	if err == nil {
		err = checkSums(t, steps)
	}
	return errors.Join(append(found, err)...)
}

// prepareTogether makes the files that the steps expect, and starts the programs.
func (r *run) prepareTogether(steps []Step) error {
	dir, err := r.dir(0)
	if err != nil {
		return err
	}
	first := map[string][]byte{}
	for _, s := range steps {
		if _, err := r.program(place{who: s.Who}); err != nil {
			return err
		}
		switch s.Call {
		case "log", "tail", "publish", "fetch", "count":
			first[s.Args[0]] = nil
		case "paint", "view":
			if first[s.Args[0]] == nil {
				first[s.Args[0]] = painted(0, canvas, 0)
			}
		}
	}
	for name, b := range first {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), b, 0o666))
	}
	return err
}

// checkSums checks that each record is in its log once, and that no count was lost.
func checkSums(t tree, steps []Step) error {
	logged, counted := map[string][]int{}, map[string]uint64{}
	for _, s := range steps {
		switch s.Call {
		case "log":
			logged[s.Args[0]] = append(logged[s.Args[0]], s.num(2))
		case "count":
			counted[s.Args[0]]++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(logged)) {
		seeds, rest, err := records(t[name].bytes)
		slices.Sort(seeds)
		if slices.Sort(logged[name]); err != nil || rest > 0 || !slices.Equal(seeds, logged[name]) {
			return differs("log", "%s has the records %v and %d more bytes (%v), want %v", name, seeds, rest, err, logged[name])
		}
	}
	for name, want := range counted {
		if got, _ := binary.Uvarint(t[name].bytes); got != want {
			return differs("count", "%s has counted to %d, want %d", name, got, want)
		}
	}
	return nil
}

const headFormat, headSize = "%08d %08d\n", 18

func record(n, seed int) []byte {
	return append(fmt.Appendf(nil, headFormat, n, seed), data(n, seed)...)
}

// records returns the seeds of the whole records in b, and the length of a right beginning of another one.
func records(b []byte) (seeds []int, rest int, err error) {
	for off := 0; off < len(b); {
		var n, seed int
		head := b[off:min(off+headSize, len(b))]
		if len(head) < headSize && !slices.Contains(head, 0) {
			return seeds, len(head), nil
		}
		if _, err := fmt.Sscanf(string(head), headFormat, &n, &seed); err != nil || n < 0 {
			return seeds, 0, fmt.Errorf("at %d of %d bytes is %q, which nobody wrote", off, len(b), head)
		}
		want := record(n, seed)
		got := b[off:min(off+len(want), len(b))]
		if !bytes.HasPrefix(want, got) {
			return seeds, 0, fmt.Errorf("record %d at %d has %s, which nobody wrote", seed, off, describe(got))
		}
		if len(got) < len(want) {
			return seeds, len(got), nil
		}
		seeds, off = append(seeds, seed), off+len(want)
	}
	return seeds, 0, nil
}

func (c *caller) log() error {
	return withFile(c.Args[0], unix.O_WRONLY|unix.O_APPEND, func(fd int) error { return writeAll(fd, record(c.num(1), c.num(2))) })
}

// tail reads a log several times, so that it meets appends that are under way.
func (c *caller) tail() error {
	for range 5 {
		b, err := os.ReadFile(c.Args[0])
		if err == nil {
			_, _, err = records(b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *caller) publish() error {
	tmp, b := c.Args[0]+"."+c.Args[2], record(c.num(1), c.num(2))
	if err := errors.Join(os.WriteFile(tmp, b, 0o666), unix.Setxattr(tmp, "user.head", b[:headSize], 0)); err != nil {
		return err
	}
	return unix.Rename(tmp, c.Args[0])
}

func (c *caller) fetch() error {
	return withFile(c.Args[0], unix.O_RDONLY, func(fd int) error {
		b, head := make([]byte, 8*stripe), make([]byte, headSize)
		n, err := unix.Pread(fd, b, 0)
		if err != nil {
			return err
		}
		if _, err := unix.Fgetxattr(fd, "user.head", head); n == 0 && errors.Is(err, unix.ENODATA) {
			return nil // nobody has published yet
		} else if err != nil {
			return err
		}
		if seeds, rest, err := records(b[:n]); err != nil || len(seeds) != 1 || rest > 0 || !bytes.HasPrefix(b, head) {
			return errors.Join(fmt.Errorf("the file has %s and the attribute %q", describe(b[:n]), head), err)
		}
		return nil
	})
}

// painted returns the bytes of a canvas from off on, in a colour from 0 to 7.
func painted(off, n, colour int) []byte {
	b := make([]byte, max(0, min(n, canvas-off)))
	for i := range b {
		b[i] = 0x80 | byte(uint32(off+i)*2654435761>>28)<<3 | byte(colour)
	}
	return b
}

func (c *caller) paint() error {
	off := c.num(2)
	b := painted(off, c.num(3), c.num(4))
	return withFile(c.Args[0], unix.O_RDWR, func(fd int) error {
		if c.Args[1] != "map" {
			_, err := unix.Pwrite(fd, b, int64(off))
			return err
		}
		m, err := unix.Mmap(fd, 0, canvas, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		if err != nil {
			return err
		}
		copy(m[min(off, canvas):], b)
		return errors.Join(unix.Msync(m, unix.MS_SYNC), unix.Munmap(m))
	})
}

func (c *caller) view() error {
	want := painted(c.num(1), c.num(2), 0)
	return withFile(c.Args[0], unix.O_RDONLY, func(fd int) error {
		b := make([]byte, len(want))
		if _, err := unix.Pread(fd, b, int64(c.num(1))); err != nil {
			return err
		}
		for i := range b {
			if b[i]&^7 != want[i] {
				return fmt.Errorf("byte %d is %#x, which nobody wrote", c.num(1)+i, b[i])
			}
		}
		return nil
	})
}

func (c *caller) count() error {
	return withFile(c.Args[0], unix.O_RDWR, func(fd int) (err error) {
		if c.Args[1] == "flock" {
			err = unix.Flock(fd, unix.LOCK_EX)
		} else {
			err = unix.FcntlFlock(uintptr(fd), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
		}
		if errors.Is(err, unix.EINTR) { // the Go runtime sends signals
			return c.count()
		}
		b := make([]byte, binary.MaxVarintLen64)
		if err == nil {
			_, err = unix.Pread(fd, b, 0)
		}
		if err == nil {
			n, _ := binary.Uvarint(b)
			_, err = unix.Pwrite(fd, binary.AppendUvarint(nil, n+1), 0)
		}
		return err
	})
}
