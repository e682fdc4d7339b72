package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// A ledger is a directory with a record and a log for each part. So calls that run different parts at once share no
// file.
type ledger string

// A record has the last run of a part that passed, and the last that failed since.
type record struct {
	Passed result `json:"passed,omitzero"`
	Failed result `json:"failed,omitzero"`
}

// A result describes one run of a part.
type result struct {
	Commit  commit    `json:"commit"`
	Ended   time.Time `json:"ended"`
	Seconds int       `json:"seconds"`
	Command string    `json:"command"` // with its seed
	Log     string    `json:"log"`
}

// A commit is a hash of git. It ends with changed if the tree differed from it, or has no git.
type commit string

const changed = "+changes"

// is reports whether both are known to be the same code.
func (c commit) is(other commit) bool { return c == other && !strings.HasSuffix(string(c), changed) }

func (c commit) hash() string { return strings.TrimSuffix(string(c), changed) }

func (r result) happened() bool      { return !r.Ended.IsZero() }
func (r result) took() time.Duration { return time.Duration(r.Seconds) * time.Second }

// expected returns how long the part will probably take. A run beyond the limit has usually filled caches, and must
// not keep the part out of each short call.
func (r record) expected() time.Duration {
	if !r.Passed.happened() {
		return limit
	}
	return min(r.Passed.took(), limit)
}

func openLedger() (ledger, error) {
	dir := filepath.Join(cmp.Or(os.Getenv("XDG_STATE_HOME"), os.Getenv("HOME")+"/.local/state"), "rfs/parts")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("%w: name another place for the records in XDG_STATE_HOME", err)
	}
	return ledger(dir), nil
}

func (l ledger) path(name string) string { return filepath.Join(string(l), name) }

// read returns the record of a part. A part whose record is missing or damaged counts as never run.
func (l ledger) read(name string) (r record) {
	if b, err := os.ReadFile(l.path(name + ".json")); err != nil || json.Unmarshal(b, &r) != nil {
		return record{}
	}
	return r
}

// lock keeps other calls from running a part until the file is closed. The slower one would overwrite a failure.
func (l ledger) lock(name string) (*os.File, error) {
	f, err := os.Create(l.path(name + ".lock"))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		f.Close()
		return nil, errors.New("another call is running this part: wait for it, or set XDG_STATE_HOME")
	}
	return f, nil // also on a file system without locks
}

// write replaces a record in place. So a full disk leaves a damaged record, and not one that still says "passed".
func (l ledger) write(name string, r record) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return os.WriteFile(l.path(name+".json"), b, 0o644)
}
