package vfs

import (
	"cmp"
	"io"
	"os"
	"syscall"
	"time"
)

type diskFile struct {
	d             *Disk
	n             *node
	name          string
	write, direct bool
}

func (f *diskFile) err(op string, err error) error {
	return &os.PathError{Op: op, Path: f.name, Err: err}
}

func (f *diskFile) ReadAt(p []byte, off int64) (int, error) {
	_, err := f.d.begin(OpRead, f.name)
	defer f.d.mu.Unlock()
	if err != nil {
		return 0, err
	}
	if f.direct && !Aligned(p, off) {
		return 0, f.err("read", syscall.EINVAL)
	}
	if off >= f.n.size {
		return 0, io.EOF
	}
	n := int(min(int64(len(p)), f.n.size-off))
	if err := f.n.unreadable(off, off+int64(n)); err != nil {
		return 0, f.err("read", err)
	}
	for done := 0; done < n; {
		at := off + int64(done)
		from := f.n.now
		if f.direct && f.n.forgotten[at/SectorSize] {
			from = f.n.durable
		}
		done += copy(p[done:n], orZero(from[at/SectorSize])[at%SectorSize:])
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *diskFile) WriteAt(p []byte, off int64) (int, error) {
	short, err := f.d.begin(OpWrite, f.name)
	defer f.d.mu.Unlock()
	switch {
	case !f.write:
		return 0, f.err("write", syscall.EBADF)
	case f.direct && !Aligned(p, off):
		return 0, f.err("write", syscall.EINVAL)
	case err != nil && !short:
		return 0, err
	case short:
		p = p[:len(p)/2]
	}
	n, werr := f.d.writeAt(f.n, p, off)
	if werr != nil {
		return n, f.err("write", werr)
	}
	return n, err
}

func (f *diskFile) Sync() error {
	_, err := f.d.begin(OpSync, f.name)
	defer f.d.mu.Unlock()
	n := f.n
	if err != nil {
		for i := range n.pending {
			n.forgotten[i] = true
		}
		clear(n.pending)
		return err
	}
	for i := range n.pending {
		if s := n.now[i]; s != nil {
			n.durable[i] = s
		} else {
			delete(n.durable, i)
		}
	}
	clear(n.pending)
	n.pendingSizes = nil
	n.durableSize = n.size
	return nil
}

func (f *diskFile) Truncate(size int64) error {
	_, err := f.d.begin(OpTruncate, f.name)
	defer f.d.mu.Unlock()
	if err == nil {
		f.d.resize(f.n, size)
	}
	return err
}

func (f *diskFile) Allocate(off, n int64) error {
	_, err := f.d.begin(OpTruncate, f.name)
	defer f.d.mu.Unlock()
	if err == nil && f.n.size < off+n {
		f.d.resize(f.n, off+n)
	}
	return err
}

func (f *diskFile) Size() (int64, error) {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	return f.n.size, nil
}

func (f *diskFile) Close() error { return nil }

func (d *Disk) writeAt(n *node, p []byte, off int64) (int, error) {
	for _, edge := range []int64{off, off + int64(len(p))} { // the kernel reads a page before it changes a part of it
		if err := n.unreadable(edge, edge); err != nil {
			return 0, err
		}
	}
	n.mod = time.Now()
	done := 0
	for done < len(p) {
		at := off + int64(done)
		s := new(*orZero(n.now[at/SectorSize]))
		w := copy(s[at%SectorSize:], p[done:])
		if err := d.put(n, at/SectorSize, s); err != nil {
			return done, err
		}
		done += w
		n.size = max(n.size, at+int64(w))
	}
	if n.size != n.durableSize && (len(n.pendingSizes) == 0 || n.pendingSizes[len(n.pendingSizes)-1] != n.size) {
		n.pendingSizes = append(n.pendingSizes, n.size)
	}
	return done, nil
}

// put writes a sector.
func (d *Disk) put(n *node, i int64, s sector) error {
	if n.now[i] == nil {
		if d.used+d.others+SectorSize > d.size() {
			return syscall.ENOSPC
		}
		d.used += SectorSize
	}
	n.pending[i] = append(n.pending[i], s)
	n.now[i] = s
	delete(n.forgotten, i)
	delete(n.bad, i)
	return nil
}

// unmap frees a sector that has been written.
func (d *Disk) unmap(n *node, i int64) {
	n.pending[i] = append(n.pending[i], zeroSector)
	delete(n.now, i)
	delete(n.forgotten, i)
	d.used -= SectorSize
}

func (d *Disk) resize(n *node, size int64) {
	if size < n.size {
		for i := range n.now {
			if i*SectorSize >= size {
				d.unmap(n, i)
			}
		}
		n.size = size
		if s := n.now[size/SectorSize]; s != nil && size%SectorSize != 0 {
			n.trimTail()
			n.pending[size/SectorSize] = append(n.pending[size/SectorSize], n.now[size/SectorSize])
		}
	}
	if size != n.size || n.size != n.durableSize {
		n.pendingSizes = append(n.pendingSizes, size)
	}
	n.size = size
}

func orZero(s sector) sector { return cmp.Or(s, zeroSector) }

// trimTail clears the bytes of the last sector that lie beyond the file's end.
func (n *node) trimTail() {
	if s, in := n.now[n.size/SectorSize], n.size%SectorSize; s != nil && in > 0 {
		t := *s
		clear(t[in:])
		n.now[n.size/SectorSize] = &t
	}
}
