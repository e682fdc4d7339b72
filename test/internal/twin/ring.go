package twin

import (
	"hash/crc32"
	"slices"

	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
)

// Half of the steps that read or write at an offset use a ring, so that rings and system calls are mixed in every file
// and every kind of script. The choice depends only on the step's text, so it is stable while a script is shrunk. The
// twin, and releases without rings, always use system calls.

// A shortWay is a program's ring.
type shortWay struct {
	session *ring.Session
	ring    *ring.Ring
	region  *ring.Region
}

// dice returns a number that depends only on the step.
func (c *caller) dice() uint32 { return crc32.ChecksumIEEE([]byte(c.Step.String())) }

// bind returns the file's number in the program's ring session. It reports false if the step should use a system call
// instead.
func (c *caller) bind(fd, length int) (file uint32, ok bool) {
	if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); err != nil || flags&unix.O_APPEND != 0 || c.dice()%2 == 0 || length == 0 || length > ring.MaxLength {
		return 0, false
	}
	if c.way == nil {
		var w shortWay
		var err error
		if w.session, err = ring.Connect(fd); err != nil {
			return 0, false
		}
		if w.ring, err = w.session.NewRing(ring.MaxEntries); err == nil {
			w.region, err = w.session.NewRegion(ring.MaxLength)
		}
		if err != nil { // the mount has died
			return 0, false
		}
		c.way = &w
	}
	file, err := c.way.session.Bind(fd)
	return file, err == nil
}

// writeAt is pwrite(2).
func (c *caller) writeAt(fd int, b []byte, off int64) (int, error) {
	if file, ok := c.bind(fd, len(b)); ok {
		w := c.way
		done, err := w.ring.Do(ring.Request{Op: ring.Write, File: file, Region: w.region.ID, Offset: uint64(off), Length: uint32(copy(w.region.Bytes, b))})
		if err == nil && !done.SentBack() {
			return outcomeOf(done.Result)
		}
	}
	return unix.Pwrite(fd, b, off)
}

// readAt is pread(2). A ring gets one request, or many short ones at once.
func (c *caller) readAt(fd int, b []byte, off int64) (int, error) {
	file, ok := c.bind(fd, len(b))
	if !ok {
		return unix.Pread(fd, b, off)
	}
	w := c.way
	piece := max([]int{len(b), len(b), 4096, 50_000}[c.dice()/2%4], len(b)/ring.MaxEntries+1)
	for at := 0; at < len(b); at += piece {
		w.ring.Add(ring.Request{Tag: uint64(at / piece), Op: ring.Read, File: file, Region: w.region.ID, At: uint64(at), Offset: uint64(off) + uint64(at), Length: uint32(min(piece, len(b)-at))})
	}
	results := make([]int64, w.ring.Pending())
	w.ring.Submit()
	if w.ring.Wait(len(results)) != nil {
		c.way = nil
		return unix.Pread(fd, b, off)
	}
	sentBack := false
	for done, ok := w.ring.Next(); ok; done, ok = w.ring.Next() {
		results[done.Tag], sentBack = done.Result, sentBack || done.SentBack()
	}
	if sentBack {
		return unix.Pread(fd, b, off)
	}
	if worst := slices.Min(results); worst < 0 {
		return outcomeOf(worst)
	}
	n := 0
	for i := 0; i < len(results) && n == i*piece; i++ {
		n += int(results[i])
	}
	return copy(b, w.region.Bytes[:n]), nil
}

func outcomeOf(result int64) (int, error) {
	if result < 0 {
		return -1, unix.Errno(-result)
	}
	return int(result), nil
}
