package group

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/wal"
	"go.etcd.io/raft/v3/raftpb"

	"rfs"
	"rfs/internal/vfs/strictlog"
	"rfs/raftmeta/attr"
)

// ErrDamaged marks the errors that a new copy of the store would end. It wraps rfs.ErrCorrupt.
var ErrDamaged = fmt.Errorf("%w", rfs.ErrCorrupt)

// isDamage reports whether the error of a read means bad bytes or a bad sector.
func isDamage(err error) bool {
	return errors.Is(err, ErrDamaged) || pebble.IsCorruptionError(err) ||
		errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, syscall.EUCLEAN)
}

// inspect checks a closed store against its witness. It must come before Pebble opens the store for writing, which
// deletes whatever follows a bad record. If a log may have lost a record, inspect keeps that file under another name,
// and notes the doubt in the witness.
func inspect(cfg Config, lock *pebble.Lock, w *witness) error {
	said := w.load()
	end, number, err := inspectWAL(cfg.FS, cfg.Dir)
	if err == nil && end != tailSound {
		kept := cfg.FS.PathJoin(cfg.Dir, fmt.Sprintf("%slog-%06d", asidePrefix, number))
		cfg.Log.Error("the log of a metadata replica ends with a bad record", "kept", kept)
		if err := vfs.LinkOrCopy(cfg.FS, walPath(cfg.FS, cfg.Dir, number), kept); err != nil && !os.IsExist(err) {
			return err
		}
		if err := w.save(func(t *testimony) { t.Unsure = true }); err != nil {
			return err
		}
	}
	if end == tailDamaged {
		err = fmt.Errorf("log %06d has a bad record that was synced", number)
	}
	if err == nil && said.ID != 0 && !said.Empty {
		err = cmp.Or(inspectPromises(cfg, lock, said), inspectManifest(cfg.FS, cfg.Dir, said.Manifest))
	}
	// Pebble does not mark all damage as such. So any error counts, unless it comes from the system or the release.
	var errno syscall.Errno
	switch {
	case err == nil, errors.Is(err, ErrDamaged), errors.Is(err, attr.ErrTooOld):
		return err
	case isLaterFormat(err), errors.As(err, &errno) && errno != syscall.ENOENT && !isDamage(err):
		return openError(cfg.Dir, err)
	}
	return damagedStore(cfg.Dir, err)
}

func damagedStore(dir string, err error) error {
	if errors.Is(err, ErrDamaged) {
		return err
	}
	first, _, _ := strings.Cut(err.Error(), "\n")
	return fmt.Errorf("metadata store in %s is damaged: %s: %w", dir, first, ErrDamaged)
}

func walPath(fs vfs.FS, dir string, number uint64) string {
	return fs.PathJoin(dir, fmt.Sprintf("%06d.log", number))
}

// inspectWAL judges the newest write-ahead log. Pebble itself refuses a bad record in the others.
func inspectWAL(fs vfs.FS, dir string) (_ tail, number uint64, _ error) {
	names, err := fs.List(dir)
	for _, name := range names {
		var n uint64
		if _, err := fmt.Sscanf(name, "%d.log", &n); err == nil && strings.HasSuffix(name, ".log") {
			number = max(number, n)
		}
	}
	if err != nil || number == 0 {
		return tailSound, 0, err
	}
	f, err := fs.Open(walPath(fs, dir, number))
	if err != nil {
		return tailSound, 0, err
	}
	defer f.Close()
	log, err := io.ReadAll(f)
	return judgeTail(log, uint32(number)), number, err
}

// lastInWAL returns the last entry that can be read from the write-ahead logs of a store that does not open. They have
// the seconds that a power cut has taken from the witness.
func lastInWAL(fs vfs.FS, dir string) (last position) {
	logs, _ := wal.Scan(wal.Dir{FS: strictlog.FS{FS: fs}, Dirname: dir}) // the witness has to do then
	for _, log := range logs {
		r := log.OpenForRead()
		for one, _, err := r.NextRecord(); err == nil; one, _, err = r.NextRecord() {
			batch, _ := io.ReadAll(one) // it is in memory
			last = later(last, lastInBatch(batchrepr.Read(batch)))
		}
		_ = r.Close() // it was only read
	}
	return last
}

func lastInBatch(b batchrepr.Reader) (last position) {
	for kind, key, value, ok, _ := b.Next(); ok; kind, key, value, ok, _ = b.Next() {
		var e raftpb.Entry
		if kind == pebble.InternalKeyKindSet && len(key) > 0 && key[0] == lEntry && unseal(value, &e) == nil {
			last = position{e.GetTerm(), e.GetIndex()}
		}
	}
	return last
}

// inspectPromises checks that the store has what the witness has seen in it.
func inspectPromises(cfg Config, lock *pebble.Lock, said testimony) error {
	o := storeOptions(cfg.FS)
	o.ReadOnly, o.Lock = true, lock
	db, err := openPebble(cfg.Dir, o, cfg.Log, newStoreFailure())
	if err != nil {
		return err
	}
	defer db.Close()
	switch self, _, err := readIdentity(db, cfg.Dir); {
	case err != nil:
		return err
	case self == nil:
		return errors.New("it is empty")
	case *self != said.identity():
		return nil // an admin has put another store here
	}
	l, err := openLog(db, cfg.Dir)
	if err != nil {
		return err
	}
	if has, had := l.promises(), said.Promised; !has.keeps(had) {
		return l.damaged("it had synced entry %d in term %d, and ends at entry %d in term %d",
			had.Last.Index, had.Term, has.Last.Index, has.Term)
	}
	return nil
}

// A manifestMark says how many bytes of Pebble's list of tables are synced. Pebble takes any bad record in that file
// for its end, and so forgets the newer tables.
type manifestMark struct{ Number, Size int64 }

func inspectManifest(fs vfs.FS, dir string, m manifestMark) error {
	name := fmt.Sprintf("MANIFEST-%06d", m.Number)
	f, err := fs.Open(fs.PathJoin(dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return nil // a newer one has replaced it
	} else if err != nil {
		return err
	}
	defer f.Close()
	for r := record.NewReader(f, 0); r.Offset() < m.Size; {
		one, err := r.Next()
		if err == nil {
			_, err = io.Copy(io.Discard, one)
		}
		if err != nil {
			return fmt.Errorf("%s has a bad record that was synced: %w", name, err)
		}
	}
	return nil
}

// watchedFiles is the file system of an open store. It notes what Pebble does not report: the bad sectors in tables,
// and the syncs of the manifest.
type watchedFiles struct {
	vfs.FS
	damaged  func(error)
	manifest atomic.Pointer[manifestMark]
}

func (w *watchedFiles) Unwrap() vfs.FS { return w.FS }

func (w *watchedFiles) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := w.FS.Open(name, opts...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return watchedTable{f, w}, nil
}

func (w *watchedFiles) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := w.FS.Create(name, c)
	m := &watchedManifest{File: f, of: w}
	if n, _ := fmt.Sscanf(w.PathBase(name), "MANIFEST-%d", &m.written.Number); err != nil || n == 0 {
		return f, err
	}
	return m, nil
}

type watchedTable struct {
	vfs.File
	of *watchedFiles
}

func (t watchedTable) ReadAt(p []byte, off int64) (int, error) {
	n, err := t.File.ReadAt(p, off)
	if err != nil && isDamage(err) {
		t.of.damaged(err)
	}
	return n, err
}

type watchedManifest struct {
	vfs.File
	of      *watchedFiles
	written manifestMark
}

func (m *watchedManifest) Write(p []byte) (int, error) {
	n, err := m.File.Write(p)
	m.written.Size += int64(n)
	return n, err
}

func (m *watchedManifest) Sync() error {
	err := m.File.Sync()
	if err == nil {
		m.of.manifest.Store(new(m.written))
	}
	return err
}
