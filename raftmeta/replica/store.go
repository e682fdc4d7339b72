package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// storeFormat is the format of Pebble's files. Older releases of rfs cannot open a store with a higher format. So only a
// later version of the cluster may raise it (DB.RatchetFormatMajorVersion).
const storeFormat = pebble.FormatValueSeparation

func storeOptions(o *Options) *pebble.Options {
	p := &pebble.Options{
		FS: o.FS, Logger: filteredLog{o.Logger}, FormatMajorVersion: storeFormat,
		MemTableSize: 16 << 20, CacheSize: 64 << 20,
	}
	for i := range p.Levels {
		p.Levels[i].BlockSize = blockSize
		p.Levels[i].FilterPolicy = bloom.FilterPolicy(10) // names lie by their hashes, so that tables of all levels span each one
	}
	return p
}

// blockSize bounds how many blocks Pebble's cache holds. When a compaction has replaced a table, some reader drops its blocks one by one, for 2 us or more each.
// Look-ups in the cache need as much time as with Pebble's default of 4 KiB, and others 2 us more.
const blockSize = 16 << 10

// openError adds the remedy to an error of opening a store.
func openError(dir string, err error) error {
	switch {
	case pebble.IsCorruptionError(err):
		return fmt.Errorf("metadata store in %s is damaged: %w: %w; remove this replica from the cluster (rfs meta remove), empty the directory, and add it again (rfs meta add)", dir, rfs.ErrCorrupt, err)
	case strings.Contains(err.Error(), "unknown format major version"):
		return fmt.Errorf("%w: metadata store in %s: %w: upgrade rfsd on this host", attr.ErrTooOld, dir, err)
	default:
		return fmt.Errorf("metadata store in %s: %w (is another rfsd using it? is the disk writable?)", dir, err)
	}
}

// filteredLog is the logger for Pebble and Raft. It passes errors on, and drops the rest.
type filteredLog struct{ log *slog.Logger }

func (q filteredLog) Infof(string, ...any)         {}
func (q filteredLog) Errorf(f string, args ...any) { q.log.Error("pebble: " + fmt.Sprintf(f, args...)) }
func (q filteredLog) Fatalf(f string, args ...any) { panic("pebble: " + fmt.Sprintf(f, args...)) }
func (q filteredLog) Debug(...any)                 {}
func (q filteredLog) Debugf(string, ...any)        {}
func (q filteredLog) Error(v ...any)               { q.log.Error("raft: " + fmt.Sprint(v...)) }
func (q filteredLog) Info(...any)                  {}
func (q filteredLog) Warning(v ...any)             { q.log.Debug("raft: " + fmt.Sprint(v...)) }
func (q filteredLog) Warningf(f string, v ...any)  { q.log.Debug("raft: " + fmt.Sprintf(f, v...)) }
func (q filteredLog) Fatal(v ...any)               { panic("raft: " + fmt.Sprint(v...)) }
func (q filteredLog) Panic(v ...any)               { panic("raft: " + fmt.Sprint(v...)) }
func (q filteredLog) Panicf(f string, args ...any) { panic("raft: " + fmt.Sprintf(f, args...)) }

// raftLogger is filteredLog with the Infof and Errorf of Raft's interface.
type raftLogger struct{ filteredLog }

// dropHalf empties the half that is not the state. It may have a part of a snapshot.
func (r *Replica) dropHalf(half byte) error {
	return r.db.DeleteRange([]byte{half}, []byte{half + 1}, pebble.NoSync)
}

// storeLog is Pebble's logger. It notes fatal errors in failure.
type storeLog struct {
	filteredLog
	failure *storeFailure
}

func (s storeLog) Fatalf(format string, args ...any) {
	s.failure.set(fmt.Errorf("pebble: "+format, args...))
	runtime.Goexit()
}

// openPebble opens a store. Errors that Pebble calls fatal are returned.
func openPebble(dir string, o *pebble.Options, f *storeFailure) (db *pebble.DB, err error) {
	o.Logger = storeLog{o.Logger.(filteredLog), f}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer f.recoverPanic()
		db, err = pebble.Open(dir, o)
	}()
	<-done
	if err == nil {
		err = f.load()
	}
	return db, err
}

// openStore opens the replica's store. Writes to it wait when the disk is full.
func (r *Replica) openStore() error {
	r.failure = newStoreFailure()
	r.space = &diskSpace{fs: r.opts.FS, dir: r.opts.Dir, log: r.log, ctx: r.ctx}
	r.space.opening.Store(true)
	defer r.space.opening.Store(false)
	o := storeOptions(&r.opts)
	o.FS = vfs.OnDiskFull(r.opts.FS, r.space.await)
	db, err := openPebble(r.opts.Dir, o, r.failure)
	r.space.look()
	switch {
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("metadata store in %s: %w: %v", r.opts.Dir, err, r.space)
	case err != nil:
		return openError(r.opts.Dir, err)
	}
	r.db, r.st = db, state.New(db)
	return nil
}

// readIdentity returns the replica's identity, nil if it belongs to no cluster, and which half of the store is the
// state.
func readIdentity(db *pebble.DB, dir string) (*identity, byte, error) {
	b, err := state.Get(db, []byte{lIdentity})
	switch {
	case err != nil:
		return nil, 0, openError(dir, err)
	case b == nil:
		return nil, 0, nil
	case len(b) != 24:
		return nil, 0, fmt.Errorf("metadata store in %s: its identity does not decode: %w", dir, rfs.ErrCorrupt)
	}
	half, err := state.Get(db, []byte{lHalf})
	if err != nil || len(half) != 1 {
		return nil, 0, fmt.Errorf("metadata store in %s: it does not say which half is the state: %w", dir, errors.Join(rfs.ErrCorrupt, err))
	}
	return &identity{attr.UUIDFrom(b[:16]), binary.BigEndian.Uint64(b[16:])}, half[0], nil
}

// storeVersion is the newest version of a replica's store that this release knows: the keys of the log, and the use of
// the halves. The contents of a half belong to the cluster's version, which the map has.
const storeVersion = 1

// checkFormat refuses a store of a later release. A store of the first release has no version.
func checkFormat(db pebble.Reader, dir string) error {
	b, err := state.Get(db, []byte{lVersion})
	if b == nil || err != nil {
		return err
	}
	v, err := strconv.Atoi(string(b))
	if err != nil || v > storeVersion {
		return fmt.Errorf("%w: the metadata store in %s has format %q, this release knows %d: upgrade rfsd on this host", attr.ErrTooOld, dir, b, storeVersion)
	}
	return nil
}

func putIdentity(b *pebble.Batch, self identity, half byte) error {
	v := binary.BigEndian.AppendUint64(append([]byte(nil), self.cluster[:]...), self.id)
	return errors.Join(b.Set([]byte{lIdentity}, v, nil), b.Set([]byte{lHalf}, []byte{half}, nil))
}
