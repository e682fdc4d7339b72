package vfs

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"syscall"
)

// BadMedia reports whether err is an error that Linux returns for reading a bad sector. Through the page cache, the
// error is EIO. With O_DIRECT it may come straight from the block layer: a medium error, an integrity check failure, a
// target error or a timeout. A completely failed disk returns the same errors.
func BadMedia(err error) bool {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.EIO, syscall.ENODATA, syscall.EILSEQ, syscall.EBADMSG, syscall.EREMOTEIO, syscall.ETIMEDOUT:
		return true
	default:
		return false
	}
}

// Unreadable returns the file's name if err is a read error for which BadMedia is true. Otherwise it returns "".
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
