package transfer

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
	"unicode/utf8"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// An Entry is a line of a manifest: one name of a staged tree.
//
//	{"path":"run/out.h5","type":"file","size":4096,"mode":"0640","mtime":"2026-03-01T12:00:00.5Z","sha256":"9f86..."}
type Entry struct {
	Path string `json:"path"` // relative to the tree, with slashes; "." is the tree itself
	// Raw is the path in base64 if it is not valid UTF-8. Path then has a replacement character for each wrong byte.
	Raw    []byte    `json:"raw,omitempty"`
	Type   string    `json:"type"` // file, dir, link, pipe, socket or device
	Size   int64     `json:"size,omitempty"`
	Mode   string    `json:"mode"` // octal, as chmod takes it
	Mtime  time.Time `json:"mtime"`
	SHA256 string    `json:"sha256,omitempty"` // regular files only
	Target string    `json:"target,omitempty"` // symbolic links only
	Same   string    `json:"same,omitempty"`   // for a hard link, the path of the file's first name
	// RawTarget and RawSame are to Target and Same what Raw is to Path.
	RawTarget []byte `json:"raw_target,omitempty"`
	RawSame   []byte `json:"raw_same,omitempty"`
	// Listed is the object's time in the S3 listing, if that differs from the mtime in its metadata. It appears only
	// in journals.
	Listed time.Time `json:"listed,omitzero"`
	// Changed is the ctime of a local source. Only journals have it.
	Changed time.Time `json:"changed,omitzero"`
}

// isOf reports whether the source still has the size and the time that it had when it was copied.
func (e *Entry) isOf(source *access.Facts) bool {
	at := e.Mtime
	if !e.Listed.IsZero() {
		at = e.Listed
	}
	return e.Size == sizeOf(source) && at.Equal(timeOf(source.Mtime))
}

// newEntry returns the entry of a name without its sum or target.
func newEntry(path string, of *access.Facts) Entry {
	return Entry{Path: path, Raw: raw(path), Type: cmp.Or(entryTypes[of.Kind()], "device"), Size: sizeOf(of), Mode: octal(of.Mode), Mtime: timeOf(of.Mtime)}
}

func octal(mode uint32) string { return fmt.Sprintf("%04o", mode&^attr.TypeMask) }

func timeOf(ns int64) time.Time { return time.Unix(0, ns).UTC() }

var entryTypes = map[uint32]string{attr.TypeFile: "file", attr.TypeDir: "dir", attr.TypeLink: "link", attr.TypeFIFO: "pipe", attr.TypeSocket: "socket"}

// raw returns the bytes of a name that JSON cannot express, or nil.
func raw(name string) []byte {
	if utf8.ValidString(name) {
		return nil
	}
	return []byte(name)
}

// sizeOf returns the size of a regular file, and 0 for all others.
func sizeOf(f *access.Facts) int64 {
	if !f.IsFile() {
		return 0
	}
	return f.Size
}

// name returns the exact path.
func (e *Entry) name() string {
	if e.Raw != nil {
		return string(e.Raw)
	}
	return e.Path
}

// A journal is an unfinished manifest. It has an entry for each file that is copied and verified, so that an
// interrupted staging can resume. When the share has tried all its files, the last line is "end N ATTEMPT", where N
// is the number of entries.
type journal struct {
	f    *os.File
	done map[string]Entry
	// ended is true if the last line is an "end" line.
	ended   bool
	attempt string // the ATTEMPT of that line
}

const (
	// maxPath limits a path below the top of a tree, and maxLine a line of a journal, both in bytes. JSON can expand
	// each byte of a path to six.
	maxPath = 64 << 10
	maxLine = 16 * maxPath
)

// openJournal opens or creates the journal of a share, and locks it against other processes.
func openJournal(path string) (*journal, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	// Some network file systems have no locks. There the caller must make sure that only one process copies a share.
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		f.Close()
		return nil, fmt.Errorf("%s: another process is copying this", path)
	}
	j := &journal{f: f}
	whole, err := j.read()
	if err == nil { // a crash may leave half a line
		err = f.Truncate(whole)
	}
	if err == nil {
		_, err = f.Seek(whole, 0)
	}
	if err == nil && j.ended { // new entries may follow
		err = j.write("begin")
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return j, nil
}

// readJournal reads the journal of another share, which may be writing it.
func readJournal(path string) (*journal, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	j := &journal{f: f}
	if _, err = j.read(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return j, nil
}

// read loads the journal, and returns the total length of its complete lines. It stops at an overlong line, such as
// the run of zeros that a crash can leave.
func (j *journal) read() (whole int64, err error) {
	if info, err := j.f.Stat(); err != nil || !info.Mode().IsRegular() {
		return 0, cmp.Or(err, fmt.Errorf("the journal is not a regular file: remove it: %w", rfs.ErrInvalid))
	}
	j.done = map[string]Entry{}
	r := bufio.NewReaderSize(j.f, maxLine)
	for {
		line, err := r.ReadSlice('\n')
		if errors.Is(err, io.EOF) || errors.Is(err, bufio.ErrBufferFull) { // an incomplete last line is ignored
			return whole, nil
		}
		if err != nil {
			return whole, err
		}
		whole += int64(len(line))
		line = bytes.TrimSpace(line)
		n, ended := bytes.CutPrefix(line, []byte("end "))
		if j.ended = ended; ended {
			n, attempt, _ := bytes.Cut(n, []byte(" "))
			j.attempt = string(attempt)
			if want, err := strconv.Atoi(string(n)); err != nil || want > len(j.done) {
				j.ended = false
			}
			continue
		}
		var e Entry
		if json.Unmarshal(line, &e) == nil && e.Path != "" {
			j.done[e.name()] = e
		}
	}
}

func (j *journal) write(line string) error {
	_, err := j.f.WriteString(line + "\n")
	return err
}

// add notes a file that is copied and verified.
func (j *journal) add(e Entry) error {
	j.done[e.name()] = e
	b, err := json.Marshal(e)
	if err == nil {
		err = j.write(string(b))
	}
	return err
}

// end notes that all files of the share were tried.
func (j *journal) end(attempt string) error {
	return errors.Join(j.write(fmt.Sprintf("end %d %s", len(j.done), attempt)), j.f.Sync())
}

// removeIfEmpty removes the journal if it has no entries.
func (j *journal) removeIfEmpty() {
	if len(j.done) == 0 {
		os.Remove(j.f.Name())
	}
}

// checkManifestType refuses a manifest that exists and is not a regular file.
func checkManifestType(path string) error {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("manifest %s is not a regular file: name a file: %w", path, rfs.ErrInvalid)
	}
	return nil
}

// IsManifest reports whether a file begins like a manifest.
func IsManifest(path string) bool {
	if checkManifestType(path) != nil {
		return false
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	var e Entry
	return json.NewDecoder(io.LimitReader(f, maxLine)).Decode(&e) == nil && e.Path != "" && e.Type != "" && e.Mode != ""
}

// RemoveManifest durably removes the manifest of an earlier run, if there is one. Staging.Run calls it before changing
// any file that the manifest describes. Call it directly if the staging fails before Run.
func RemoveManifest(path string) error {
	if err := checkManifestType(path); err != nil || path == "" {
		return err
	}
	switch err := os.Remove(path); {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("manifest of an earlier run: %w", err)
	}
	return syncDir(filepath.Dir(path))
}

// writeManifest writes the manifest atomically.
func writeManifest(path string, entries []Entry) error {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, ".rfs-manifest-")
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	for i := range entries {
		if err == nil {
			err = enc.Encode(&entries[i])
		}
	}
	err = errors.Join(err, w.Flush(), f.Chmod(0o644), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("manifest %s: %w", path, err), os.Remove(f.Name()))
	}
	return syncDir(dir)
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return access.SyncOpenDir(d)
}
