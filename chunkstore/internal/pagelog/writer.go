// Package pagelog stores a sequence of entries in a file, so that a reader can tell a crash from damage. A store's log
// and its catalog are such files.
//
// The file consists of pages of 4 KiB. A page is written once, so a torn write never harms an entry that was flushed.
// Little-endian:
//
//	 0  CRC32C of [4, 4096)       4
//	 4  generation                4      a file is used again without being cleared, under a higher generation
//	 8  number of the page        4
//	12  flushed                   4      so many pages were durable before this one was written
//	16  end of the data           2
//	18  start of the first entry  2      0: no entry starts in this page
//	20  data: entries, each its length in 4 bytes and then its bytes; they continue in the next page
//
// A crash loses any of the pages after the last flush, and the sequence ends at the first of them. If a later page
// says that a missing page was flushed, the disk has damaged it. The reader then goes on with the next whole entry.
package pagelog

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sync"

	"rfs/internal/vfs"
)

// PageSize is the size of a page in bytes.
const PageSize = 4096

// The offsets in a page.
const (
	atGeneration = 4
	atNumber     = 8
	atFlushed    = 12
	atEnd        = 16
	atFirst      = 18
	atData       = 20
)

// spillSize is how many bytes may wait in memory before Spill writes them.
const spillSize = 32 << 10

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// Options say where a Writer writes.
type Options struct {
	File       vfs.File
	Generation uint32
	// Pages is the number of durable pages of this generation that the file has already.
	Pages uint32
	// After, if not nil, is flushed before the first write. A crash then leaves a prefix of the entries of both.
	After *Writer
	// Ahead is how many zeros follow a short write that lengthens the file. The next flushes then find their blocks
	// written, and the file system need not flush its own journal for them.
	Ahead int
}

// A Writer appends entries. Its methods may be called from any goroutine. After an error, all writes return it.
type Writer struct {
	// turn is held during I/O, and guards the fields down to mu.
	turn             chan struct{}
	o                Options
	written, flushed uint32 // pages
	size             int64  // the file has at least so many bytes
	spare            []byte
	err              error

	mu    sync.Mutex
	buf   []byte // the pages that are not written yet; only the last has room
	pages uint32 // all pages, including those of buf
}

// NewWriter returns a writer. It does no I/O.
func NewWriter(o Options) *Writer {
	return &Writer{turn: make(chan struct{}, 1), o: o, written: o.Pages, flushed: o.Pages, pages: o.Pages}
}

// Append adds an entry in memory.
func (w *Writer) Append(entry []byte) {
	var length [4]byte
	le.PutUint32(length[:], uint32(len(entry)))
	w.mu.Lock()
	defer w.mu.Unlock()
	if page, end := w.lastPage(); le.Uint16(page[atFirst:]) == 0 {
		le.PutUint16(page[atFirst:], uint16(end))
	}
	for _, p := range [...][]byte{length[:], entry} {
		for len(p) > 0 {
			page, end := w.lastPage()
			n := copy(page[end:], p)
			le.PutUint16(page[atEnd:], uint16(end+n))
			p = p[n:]
		}
	}
}

// lastPage returns a page with room, and the end of its data.
func (w *Writer) lastPage() (page []byte, end int) {
	n := len(w.buf)
	if n > 0 {
		if end = int(le.Uint16(w.buf[n-PageSize+atEnd:])); end < PageSize {
			return w.buf[n-PageSize:], end
		}
	}
	w.buf = slices.Grow(w.buf, PageSize)[:n+PageSize]
	w.pages++
	clear(w.buf[n:])
	le.PutUint16(w.buf[n+atEnd:], atData)
	return w.buf[n:], atData
}

// Pages returns the number of pages, including those that are not written yet.
func (w *Writer) Pages() uint32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.pages
}

// Spill hands the entries to the kernel if many are waiting, so that a killed process loses few. It never waits for a
// flush.
func (w *Writer) Spill() error {
	w.mu.Lock()
	few := len(w.buf) <= spillSize
	w.mu.Unlock()
	if few {
		return nil
	}
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
		if w.err == nil && w.o.After == nil {
			w.err = w.write()
		}
		return w.err
	default:
		return nil
	}
}

// Sync makes all entries durable that were appended before the call.
func (w *Writer) Sync() error {
	want := w.Pages()
	w.turn <- struct{}{}
	defer func() { <-w.turn }()
	if w.o.After != nil {
		w.err, w.o.After = w.o.After.Sync(), nil
	}
	if w.err != nil || w.flushed >= want {
		return w.err
	}
	if w.err = w.write(); w.err == nil {
		w.err, w.flushed = w.o.File.Sync(), w.written
	}
	return w.err
}

// write seals the waiting pages and writes them. The next entry begins a new page.
func (w *Writer) write() error {
	w.mu.Lock()
	p := w.buf
	w.buf, w.spare = w.spare[:0], p
	w.mu.Unlock()
	if len(p) == 0 {
		return nil
	}
	off := int64(w.written) * PageSize
	for page := range slices.Chunk(p, PageSize) {
		le.PutUint32(page[atGeneration:], w.o.Generation)
		le.PutUint32(page[atNumber:], w.written)
		le.PutUint32(page[atFlushed:], w.flushed)
		le.PutUint32(page, crc32.Checksum(page[atGeneration:], castagnoli))
		w.written++
	}
	_, err := w.o.File.WriteAt(p, off)
	if end := off + int64(len(p)); err == nil && len(p) <= spillSize && end > w.size && w.o.Ahead > 0 {
		if w.size, err = w.o.File.Size(); w.size == end {
			_, _ = w.o.File.WriteAt(make([]byte, w.o.Ahead), end) // a full disk may refuse the zeros
		}
	}
	return err
}
