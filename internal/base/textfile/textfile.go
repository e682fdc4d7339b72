// Package textfile reads files whose paths a user supplies: configurations, keys and lists. A wrong path may lead to a
// disk image or to /dev/zero, so each kind of file has a size limit.
package textfile

import (
	"errors"
	"fmt"
	"io"
	"os"
)

// ErrTooLarge is wrapped by the error for a file above its limit.
var ErrTooLarge = errors.New("too large")

// Read returns the content of a file of at most limit bytes, which is a multiple of 1 KiB. The file may be a pipe.
func Read(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadFrom(f, path, limit)
}

// ReadFrom is Read for an open file. The name is used in error messages.
func ReadFrom(r io.Reader, name string, limit int64) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(b)) <= limit {
		return b, err
	}
	most := fmt.Sprint(limit>>10, " KiB")
	if limit%(1<<20) == 0 {
		most = fmt.Sprint(limit>>20, " MiB")
	}
	return nil, fmt.Errorf("%s is %w, with more than %s: is it the right file?", name, ErrTooLarge, most)
}
