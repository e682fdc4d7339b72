package vfs

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"syscall"
)

// BadMedia reports whether err is one with which Linux fails the read of a bad sector. Through the page cache that is
// EIO. With O_DIRECT it may be the block layer's own: a medium error, a failed check of integrity, an error of the
// target, or a timeout. A disk that has failed as a whole gives the same errors.
func BadMedia(err error) bool {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.EIO, syscall.ENODATA, syscall.EILSEQ, syscall.EBADMSG, syscall.EREMOTEIO, syscall.ETIMEDOUT:
		return true
	default:
		return false
	}
}

// Unreadable returns the name of the file if err is that of a read which met BadMedia, or "".
func Unreadable(err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok && e.Op == "read" && BadMedia(e) {
		return e.Path
	}
	return ""
}

// ReadThrough reads all of a file, and returns the first error.
func ReadThrough(fsys FS, name string) error {
	f, err := fsys.Open(name, ReadOnly)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(io.Discard, io.NewSectionReader(f, 0, math.MaxInt64))
	return err
}
