package chunkstore

import (
	"errors"
	"io/fs"

	"rfs/internal/tenure"
	"rfs/internal/vfs"
)

// Tenure returns what SetTenure has stored, or "" if the file is missing or lies in a bad sector.
func (s *Store) Tenure() (string, error) {
	b, err := vfs.ReadFile(s.o.FS, s.path(tenure.FileName))
	if err != nil && (errors.Is(err, fs.ErrNotExist) || s.isLost(err)) {
		return "", nil
	}
	return string(b), diskError("read "+s.path(tenure.FileName), err)
}

// SetTenure durably stores the record by which a server tells the directory from its copies.
func (s *Store) SetTenure(record string) error {
	return diskError("write "+s.path(tenure.FileName), vfs.WriteFile(s.o.FS, s.o.Dir, tenure.FileName, []byte(record)))
}

// Seq returns a number that rises with each new version, and with each change of a slot that has a change set.
func (s *Store) Seq() uint64 { return s.seq.Load() }
