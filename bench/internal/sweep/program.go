package sweep

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// A step is a part of the life of a point's files. Only stepRun is measured.
type step int

const (
	stepWarm   step = iota // have a new mount connect to its servers
	stepMake               // make the directory, and the files that exist beforehand
	stepEvict              // drop the files from the page cache, if remounting is not possible
	stepVisit              // be the second client
	stepRun                // open, read or write, and close
	stepCheck              // read back a sample of what was written
	stepRemove             // end the visit, and remove the directory
)

// A program carries out steps. It checks all bytes that it reads.
type program struct {
	noise []byte // has the content of all files; it repeats after period bytes
	buf   []byte
	held  []*os.File // files that the second client keeps open
}

// period is a prime number of blocks, so that a misplaced cell or stripe has other bytes.
const period = 251 * block

func newProgram() (*program, error) {
	mem, err := unix.Mmap(-1, 0, period+2*largestCall, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE) // aligned for O_DIRECT
	if err != nil {
		return nil, err
	}
	_, _ = rand.NewChaCha8([32]byte{}).Read(mem[:period]) // it never fails
	for at := period; at < len(mem); at += period {
		copy(mem[at:], mem[:period])
	}
	return &program{noise: mem[:period+largestCall], buf: mem[period+largestCall:]}, nil
}

// A span is the range of a file that one call reads or writes.
type span struct{ off, len int64 }

// content returns the bytes of a span. File i is made with version i, and its writer stores version i+1.
func (g *program) content(version int, s span) []byte {
	return g.noise[(s.off+int64(version)*block)%period:][:s.len]
}

func (g *program) do(req request) (rep reply, err error) {
	p, dir := req.Point, req.Dir
	switch req.Step {
	case stepWarm:
		err = g.warm(dir)
	case stepMake:
		err = g.makeAll(p, dir)
	case stepEvict:
		err = eachFile(dir, os.O_RDONLY, evict)
	case stepVisit:
		err = g.visit(p, dir)
	case stepRun:
		if rep, err = g.run(p, dir); errors.Is(err, errUnsupported) {
			return reply{Unsupported: true}, nil
		}
	case stepCheck:
		err = g.check(p, dir)
	case stepRemove:
		for _, f := range g.held {
			err = errors.Join(err, f.Close())
		}
		g.held, err = nil, errors.Join(err, os.RemoveAll(dir), os.RemoveAll(dir+sources))
	}
	return rep, err
}

// sources is the name suffix of the directory that holds the sources of clones.
const sources = ".sources"

func fileIn(dir string, i int) string { return filepath.Join(dir, strconv.Itoa(i)) }

// warm reads a file that is large enough to lie on all servers. The first mount makes it.
func (g *program) warm(path string) error {
	const size = 8 * mib
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return g.makeFile(path, 0, size, true)
	} else if err != nil {
		return err
	}
	for off := int64(0); off < size && err == nil; off += mib {
		err = g.read(f, 0, span{off, mib})
	}
	return errors.Join(err, f.Close())
}

func (g *program) makeAll(p Point, dir string) error {
	err := os.Mkdir(dir, 0o755)
	first := dir
	if p.Age == cloned {
		first += sources
		err = errors.Join(err, os.Mkdir(first, 0o755))
	}
	for i := 0; i < p.files() && err == nil && p.Age != absent; i++ {
		if err = g.makeFile(fileIn(first, i), i, p.Size, p.Age == synced); err == nil && p.Age == cloned {
			err = clone(fileIn(first, i), fileIn(dir, i))
		}
	}
	if err != nil {
		return err
	}
	return syncDir(dir)
}

func (g *program) makeFile(path string, version int, size int64, sync bool) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	for off := int64(0); off < size && err == nil; off += mib {
		_, err = f.Write(g.content(version, span{off, min(mib, size-off)}))
	}
	if err == nil && sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// clone copies a file as cp does: io.Copy calls copy_file_range.
func clone(from, to string) error {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := os.Create(to)
	if err != nil {
		return err
	}
	_, err = io.Copy(dst, src)
	return errors.Join(err, dst.Close())
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err = f.Sync(); errors.Is(err, unix.EINVAL) { // some file systems cannot sync a directory
		err = nil
	}
	return errors.Join(err, f.Close())
}

// eachFile opens each file in a directory and passes it to use, which must close it.
func eachFile(dir string, flags int, use func(*os.File) error) error {
	entries, err := os.ReadDir(dir)
	for i := 0; i < len(entries) && err == nil; i++ {
		var f *os.File
		if f, err = os.OpenFile(filepath.Join(dir, entries[i].Name()), flags, 0); err == nil {
			err = use(f)
		}
	}
	return err
}

// evict writes the dirty pages of a file without an fsync, drops all pages, and closes it.
func evict(f *os.File) error {
	fd := int(f.Fd())
	return errors.Join(unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT), unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED), f.Close())
}

// visit acts as the second client: it lists the directory and reads the start of each file. A reader then keeps the
// files open. A writer also keeps them open, writes the same bytes back, and creates a file of its own in the
// directory.
func (g *program) visit(p Point, dir string) error {
	flags, head := os.O_RDONLY, g.buf[:min(p.Size, block)]
	if p.Second == writer {
		flags = os.O_RDWR
		if err := g.makeFile(filepath.Join(dir, "second"), 0, block, false); err != nil {
			return err
		}
	}
	return eachFile(dir, flags, func(f *os.File) error {
		_, err := f.ReadAt(head, 0)
		if err != nil || p.Second == hasRead {
			return errors.Join(err, f.Close())
		}
		if g.held = append(g.held, f); p.Second == writer {
			if _, err = f.WriteAt(head, 0); err == nil {
				err = f.Sync()
			}
		}
		return err
	})
}

func (g *program) run(p Point, dir string) (rep reply, _ error) {
	spans, writes := p.spans(), p.writes()
	began := time.Now()
	for n := range p.opens() {
		i := n % p.files()
		f, err := p.open(fileIn(dir, i))
		if err != nil {
			return rep, err
		}
		for _, s := range spans {
			if writes {
				_, err = f.WriteAt(g.content(i+1, s), s.off)
			} else {
				err = g.read(f, i, s)
			}
			if err != nil {
				break
			}
			rep.Bytes += s.len
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return rep, fmt.Errorf("%s: %w", fileIn(dir, i), err)
		}
	}
	if rep.Time = time.Since(began); !writes {
		return rep, nil
	}
	return rep, syncDir(dir)
}

var errWrongBytes = errors.New("the file system has returned other bytes than were written")

func (g *program) read(f io.ReaderAt, version int, s span) error {
	_, err := f.ReadAt(g.buf[:s.len], s.off)
	if err == nil && !bytes.Equal(g.buf[:s.len], g.content(version, s)) {
		err = errWrongBytes
	}
	if err != nil {
		return fmt.Errorf("read %d bytes at %d: %w", s.len, s.off, err)
	}
	return nil
}

// check reads the bytes of the first and the last call of the last open.
func (g *program) check(p Point, dir string) error {
	spans, i := p.spans(), p.files()-1
	first, last := spans[0], spans[len(spans)-1]
	var base int64 // file offset to which the spans are relative
	if p.Open == appending {
		if base = int64(p.opens()/p.files()-1) * (last.off + last.len); p.Age != absent {
			base += p.Size
		}
	}
	f, err := os.Open(fileIn(dir, i))
	if err != nil {
		return err
	}
	written := io.NewSectionReader(f, base, p.Size)
	return errors.Join(g.read(written, i+1, first), g.read(written, i+1, last), f.Close())
}

// spans returns the calls between an open and its close. No two of them overlap.
func (p Point) spans() []span {
	blocks, list := p.blocks(), make([]span, p.calls())
	stride := max(blocks/p.calls(), 4)
	dice, taken := rand.New(rand.NewPCG(1, 1)), map[int64]bool{}
	var at int64
	for i := range p.calls() {
		switch p.Order {
		case forward:
			at = i
		case backward:
			at = blocks - 1 - i
		case strided: // at the end of the file the next pass begins, one block further on
			if at += min(i, 1) * stride; at >= blocks {
				at = at%stride + 1
			}
		case random:
			for at = dice.Int64N(blocks); taken[at]; {
				at = dice.Int64N(blocks)
			}
			taken[at] = true
		}
		list[i] = span{at * p.Call, min(p.Call, p.Size-at*p.Call)}
	}
	return list
}
