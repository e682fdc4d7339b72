package chunkstore

// CatalogOutgrown reports whether the next checkpoint begins a new file of the catalog.
func (s *Store) CatalogOutgrown() bool { return s.checkpoints.last.Catalog.outgrown() }

// LogFile returns the path of the file that the log is writing.
func (s *Store) LogFile() string { return s.path(logName(s.journal.Load().generation)) }

// Settle takes the checkpointer's steps until none is left.
func (s *Store) Settle() (err error) {
	for more := true; more && err == nil; {
		more, err = s.checkpointerStep()
	}
	return err
}

// Fragmented reports whether the version's extent has several runs.
func (v *Version) Fragmented() bool { return len(v.ext.More) > 0 }
