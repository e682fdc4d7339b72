package vfs

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"
)

// Repeats is a file system for benchmarks with more data than the disk holds. If a 4 KiB block consists of one
// repeated 8-byte word, it stores only that word, in memory. All other blocks go to the underlying file system:
//
//	write   block -> the word that it repeats, or 0 and the block goes to the file below
//	read    word  -> the block, or from the file below if the word is 0
//
// The words are lost when the process ends. Pebble's files are passed through unchanged. A file that has words must
// not grow.
type Repeats struct {
	FS
	size  int64
	mu    sync.Mutex
	files map[string]*words // by name
}

// words holds the repeated word of each block of a file. The list is nil until the first word is stored.
type words struct {
	list atomic.Pointer[[]atomic.Uint64]
}

// NewRepeats returns a file system on top of fsys that reports a capacity of size bytes.
func NewRepeats(fsys FS, size int64) *Repeats {
	return &Repeats{FS: fsys, size: size, files: map[string]*words{}}
}

// Usage implements FS. It sets Sparse, because preallocation would take space in the underlying file system.
func (r *Repeats) Usage(string) (Usage, error) {
	return Usage{Total: r.size, Avail: r.size, Sparse: true}, nil
}

func (r *Repeats) file(name string, f File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.files[name] == nil {
		r.files[name] = new(words)
	}
	return &repeatsFile{f, r.files[name]}, nil
}

func (r *Repeats) forget(name string) (was *words) {
	r.mu.Lock()
	defer r.mu.Unlock()
	was = r.files[name]
	delete(r.files, name)
	return was
}

func (r *Repeats) Create(name string) (File, error) {
	r.forget(name)
	f, err := r.FS.Create(name)
	return r.file(name, f, err)
}

func (r *Repeats) Open(name string, m Mode) (File, error) {
	f, err := r.FS.Open(name, m)
	return r.file(name, f, err)
}

func (r *Repeats) Remove(name string) error {
	r.forget(name)
	return r.FS.Remove(name)
}

func (r *Repeats) Rename(oldname, newname string) error {
	if err := r.FS.Rename(oldname, newname); err != nil {
		return err
	}
	w := r.forget(oldname)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.files[newname] = w
	return nil
}

type repeatsFile struct {
	File
	words *words
}

// repeated returns the word that a whole block repeats, or 0.
func repeated(block []byte) uint64 {
	if len(block) < DirectAlign || !bytes.Equal(block[8:], block[:len(block)-8]) {
		return 0
	}
	return binary.LittleEndian.Uint64(block)
}

// repeat fills b with the repeated word. from is the offset of b in its block.
func repeat(b []byte, word uint64, from int) {
	var w [16]byte
	binary.LittleEndian.PutUint64(w[:], word)
	binary.LittleEndian.PutUint64(w[8:], word)
	for n := copy(b, w[from%8:from%8+8]); n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}

// of returns the word of block i.
func (w *words) of(i int64) uint64 {
	if list := w.list.Load(); list != nil && i < int64(len(*list)) {
		return (*list)[i].Load()
	}
	return 0
}

// set notes the word of block i, and reports whether there is space for it.
func (f *repeatsFile) set(i int64, word uint64) (bool, error) {
	list := f.words.list.Load()
	if list == nil && word == 0 {
		return true, nil
	}
	if list == nil {
		size, err := f.Size()
		if err != nil {
			return false, err
		}
		made := make([]atomic.Uint64, size/DirectAlign)
		f.words.list.CompareAndSwap(nil, &made)
		list = f.words.list.Load()
	}
	if i >= int64(len(*list)) {
		return word == 0, nil
	}
	(*list)[i].Store(word)
	return true, nil
}

// blockAt returns the block of an offset, how far into it the offset is, and how many of the next n bytes are in it.
func blockAt(off int64, n int) (i int64, from, length int) {
	from = int(off % DirectAlign)
	return off / DirectAlign, from, min(DirectAlign-from, n)
}

func (f *repeatsFile) WriteAt(p []byte, off int64) (int, error) {
	below := 0 // p[below:done] has yet to be written to the underlying file
	for done := 0; done < len(p); {
		i, _, n := blockAt(off+int64(done), len(p)-done)
		var kept bool
		var err error
		if word := repeated(p[done : done+n]); word != 0 {
			kept, err = f.set(i, word)
		} else if was := f.words.of(i); was != 0 && n < DirectAlign {
			whole := make([]byte, DirectAlign)
			repeat(whole, was, 0)
			_, err = f.File.WriteAt(whole, i*DirectAlign)
		}
		if kept {
			err, below = f.writeBelow(p[below:done], off+int64(below)), done+n
		}
		if err != nil {
			return 0, err
		}
		done += n
	}
	if err := f.writeBelow(p[below:], off+int64(below)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// writeBelow writes p to the underlying file, and clears the words of its blocks.
func (f *repeatsFile) writeBelow(p []byte, off int64) error {
	if len(p) == 0 {
		return nil
	}
	_, err := f.File.WriteAt(p, off)
	for i := off / DirectAlign; err == nil && i*DirectAlign < off+int64(len(p)); i++ {
		_, err = f.set(i, 0)
	}
	return err
}

func (f *repeatsFile) ReadAt(p []byte, off int64) (done int, err error) {
	for done < len(p) {
		i, from, n := blockAt(off+int64(done), len(p)-done)
		if word := f.words.of(i); word != 0 {
			repeat(p[done:done+n], word, from)
			done += n
			continue
		}
		for i++; done+n < len(p) && f.words.of(i) == 0; i++ { // read all blocks up to the next word at once
			n = min(n+DirectAlign, len(p)-done)
		}
		got, err := f.File.ReadAt(p[done:done+n], off+int64(done))
		if done += got; err != nil && (got < n || !errors.Is(err, io.EOF)) {
			return done, err
		}
	}
	return done, nil
}
