package group

import (
	"errors"
	"os"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	rfsvfs "rfs/internal/vfs"
)

// paddedWALs is a file system that writes zeros ahead of the records in Pebble's write-ahead logs.
//
// A sync of a file that has grown must commit the file system's journal, even if the blocks were preallocated. That
// takes a second write and a second flush of the device, after the first. With the zeros, only one sync in hundreds
// finds that the file has grown.
//
// The format stays the same: Pebble treats the zeros after the last record like the old contents of a reused log.
type paddedWALs struct{ vfs.FS }

func (p paddedWALs) Unwrap() vfs.FS { return p.FS }

func (p paddedWALs) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := p.FS.Create(name, c)
	if err != nil || !strings.HasSuffix(name, ".log") || inMemory(f, name) {
		return f, err
	}
	return &paddedWAL{File: f}, nil
}

// ReuseForWrite is only called for logs, and reuses none. After a crash Pebble would read on into the old bytes, and a
// user's extended attribute there can have the form of a record.
func (p paddedWALs) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := p.Remove(oldname); err != nil && !os.IsNotExist(err) { // the call is repeated on a full disk
		return nil, err
	}
	return p.Create(newname, c)
}

// inMemory reports whether the file is on tmpfs, where the zeros would cost a copy and save no flush.
func inMemory(f vfs.File, name string) bool {
	if f.Fd() == vfs.InvalidFd { // a simulated disk
		return false
	}
	u, err := rfsvfs.OS.Usage(name)
	return err == nil && u.InMemory
}

// A paddedWAL is one log. Pebble writes and syncs it from one goroutine at a time.
type paddedWAL struct {
	vfs.File
	end    int64 // where the next record goes
	synced int64 // end at the last sync
	size   int64 // records up to here do not lengthen the file
}

// maxPadding bounds the zeros that one sync writes, in bytes.
const maxPadding = 256 << 10

// padding is what one write adds. A longer write would get a larger folio in the page cache, which makes each sync of
// a record in it cost more.
var padding [16 << 10]byte

func (w *paddedWAL) Write(p []byte) (int, error) {
	n, err := w.File.Write(p)
	w.end += int64(n)
	return n, err
}

// SyncData pads a log that has grown, unless its batches are so large that only a few would fit into the padding.
func (w *paddedWAL) SyncData() error {
	if w.end > w.size && w.end-w.synced <= maxPadding/8 {
		if err := w.pad(); err != nil && !errors.Is(err, syscall.ENOSPC) { // a full disk does without
			return err
		}
	}
	w.synced = w.end
	return w.File.SyncData()
}

// pad doubles the file's size, up to maxPadding.
func (w *paddedWAL) pad() error {
	for w.size = w.end; w.size < w.end+min(w.end, maxPadding); {
		n, err := w.WriteAt(padding[w.size%int64(len(padding)):], w.size)
		if err != nil {
			return err
		}
		w.size += int64(n)
	}
	return nil
}
