package chunkstore

import (
	"errors"
	"io/fs"

	"rfs/internal/tenure"
	"rfs/internal/vfs"
)

// Tenure returns what SetTenure has stored, "" if the file is missing, and a void record if it lies in a bad sector.
func (s *Store) Tenure() (string, error) {
	b, err := vfs.ReadFile(s.o.FS, s.path(tenure.FileName))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil && s.isLost(err) {
		return tenure.Encode(tenure.Record{Void: true}), nil
	}
	return string(b), diskError("read "+s.path(tenure.FileName), err)
}

// SetTenure durably stores the record by which a server tells the directory from its copies.
func (s *Store) SetTenure(record string) error {
	return diskError("write "+s.path(tenure.FileName), vfs.WriteFile(s.o.FS, s.o.Dir, tenure.FileName, []byte(record)))
}

// forgetTenure makes the directory count as an old copy, because it may lack flushed versions without a trace.
func (s *Store) forgetTenure() error {
	if err := s.o.FS.Remove(s.path(tenure.FileName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return s.o.FS.SyncDir(s.o.Dir)
}

// Seq returns a number that rises with each new version, and with each change of a slot that has a change set.
func (s *Store) Seq() uint64 { return s.seq.Load() }
