package transfer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// sourceTree makes a tree with all that a staging keeps. Its files are about 12 MB.
func sourceTree(t *testing.T) string {
	dir := filepath.Join(t.TempDir(), "source")
	ok(t, os.MkdirAll(filepath.Join(dir, "a", "deep", "empty"), 0o755))
	write := func(name string, b []byte, mode fs.FileMode) {
		ok(t, os.WriteFile(filepath.Join(dir, name), b, mode))
		ok(t, os.Chmod(filepath.Join(dir, name), mode)) // whatever the umask is
		at := time.Unix(1_700_000_000+int64(len(b)), 123456789)
		ok(t, os.Chtimes(filepath.Join(dir, name), at, at))
	}
	for i := range 20 {
		write(fmt.Sprintf("a/f%02d", i), bytes.Repeat([]byte{byte(i), 7}, i*1000), 0o640)
	}
	write("big", bytes.Repeat([]byte("0123456789abcde\n"), 10<<20/16), 0o600)
	write("odd \xff\n<name>", []byte("x"), 0o755)
	write(".rfs-hidden", nil, 0o400)
	sparse, err := os.Create(filepath.Join(dir, "sparse"))
	ok(t, err)
	_, err = sparse.WriteAt([]byte("in the middle"), 20<<20)
	ok(t, errors.Join(err, sparse.Truncate(40<<20), sparse.Close()))
	ok(t, os.Link(filepath.Join(dir, "a", "f07"), filepath.Join(dir, "hard")))
	ok(t, os.Symlink("a/f03", filepath.Join(dir, "soft")))
	ok(t, os.Chmod(filepath.Join(dir, "a", "deep"), 0o750))
	old := time.Unix(1_500_000_000, 0)
	ok(t, os.Chtimes(filepath.Join(dir, "a"), old, old))
	ok(t, os.Chmod(dir, 0o700))
	return dir
}

// describe lists all names of a tree with what a staging keeps.
func describe(t *testing.T, dir string) (lines []string) {
	ok(t, filepath.WalkDir(dir, func(p string, e fs.DirEntry, err error) error {
		ok(t, err)
		rel, _ := filepath.Rel(dir, p)
		info, err := os.Lstat(p)
		ok(t, err)
		st := info.Sys().(*syscall.Stat_t)
		line := fmt.Sprintf("%q %o %d:%d", rel, st.Mode, st.Uid, st.Gid)
		switch {
		case info.Mode().IsRegular():
			size, sum := sizeAndSum(t, p)
			line += fmt.Sprintf(" %d names, %d bytes, %s at %v", st.Nlink, size, sum, info.ModTime())
		case info.IsDir() && rel != ".":
			line += " at " + info.ModTime().String()
		case !info.IsDir():
			to, err := os.Readlink(p)
			ok(t, err)
			line += " -> " + to + " at " + info.ModTime().String()
		}
		lines = append(lines, line)
		return nil
	}))
	return lines
}

// sizeAndSum reads a file through a small buffer, since large ones are slow under the race detector.
func sizeAndSum(t *testing.T, path string) (int64, string) {
	f, err := os.Open(path)
	ok(t, err)
	defer f.Close()
	h := sha256.New()
	n, err := io.Copy(h, f)
	ok(t, err)
	return n, fmt.Sprintf("%x", h.Sum(nil))
}

func compareTrees(t *testing.T, have, want string) {
	t.Helper()
	a, b := describe(t, have), describe(t, want)
	for _, l := range b[1:] {
		if !slices.Contains(a, l) {
			t.Errorf("the copy lacks %s", l)
		}
	}
	if len(a) != len(b) {
		t.Errorf("the copy has %d names, want %d:\n%s", len(a), len(b), strings.Join(a, "\n"))
	}
}

func TestStagingKeepsAll(t *testing.T) {
	t.Parallel()
	from, to := sourceTree(t), filepath.Join(t.TempDir(), "new", "place")
	manifest := filepath.Join(t.TempDir(), "manifest")
	r, err := (&Staging{From: from, To: to, Manifest: manifest}).Run(t.Context())
	ok(t, err)
	compareTrees(t, to, from)
	if info, err := os.Stat(to); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the copy of a private directory: %v, %v", info, err)
	}
	if !r.Sealed || r.Files != 24 {
		t.Errorf("result %+v, want 24 files and sealed", r)
	}
	var st syscall.Stat_t
	if ok(t, syscall.Stat(filepath.Join(to, "sparse"), &st)); st.Blocks*512 > 9<<20 {
		t.Errorf("a file of 13 bytes and holes takes %d bytes", st.Blocks*512)
	}

	lines := strings.Split(strings.TrimSuffix(string(read(t, manifest)), "\n"), "\n")
	if names := len(describe(t, from)); len(lines) != names {
		t.Errorf("the manifest has %d lines, want %d", len(lines), names)
	}
	for _, l := range lines {
		var e Entry
		ok(t, json.Unmarshal([]byte(l), &e))
		if e.Type != "file" {
			continue
		}
		if size, sum := sizeAndSum(t, filepath.Join(to, e.name())); sum != e.SHA256 || size != e.Size {
			t.Errorf("the manifest has %d bytes with SHA-256 %s, the copy of %q %d with %s", e.Size, e.SHA256, e.name(), size, sum)
		}
	}

	// The same again changes nothing.
	_, err = (&Staging{From: from, To: to, Manifest: manifest}).Run(t.Context())
	ok(t, err)
	compareTrees(t, to, from)
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	ok(t, err)
	return b
}

// A staging that is interrupted goes on where it was. A begun file that lost bytes in a crash is copied anew.
func TestStagingResumes(t *testing.T) {
	t.Parallel()
	from, to := sourceTree(t), t.TempDir()
	manifest := filepath.Join(t.TempDir(), "manifest")
	var copied atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	s := Staging{From: from, To: to, Manifest: manifest, Jobs: 1, Moved: func(files int, bytes int64) {
		if copied.Add(bytes) > 49<<20 { // the sparse file is the first, then comes big
			stop()
		}
	}}
	if _, err := s.Run(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("an interrupted staging returns %v", err)
	}
	if _, err := os.Stat(manifest); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an interrupted staging has a manifest: %v", err)
	}
	parts, err := filepath.Glob(filepath.Join(to, ".rfs-part-*"))
	if ok(t, err); len(parts) != 1 {
		t.Fatalf("begun files: %v, want one", parts)
	}
	f, err := os.OpenFile(parts[0], os.O_WRONLY, 0)
	ok(t, err)
	_, err = f.WriteAt(make([]byte, 4096), 1<<20)
	ok(t, errors.Join(err, f.Close()))

	s.Moved = nil
	r, err := s.Run(t.Context())
	ok(t, err)
	if r.Same != 1 || !r.Sealed {
		t.Errorf("the second try finds %d files copied, sealed %v; want the sparse one, and sealed", r.Same, r.Sealed)
	}
	compareTrees(t, to, from)
}

// Three processes share a staging. The last one seals, also if a file appeared meanwhile, or was changed.
func TestStagingIsShared(t *testing.T) {
	t.Parallel()
	from, to := sourceTree(t), t.TempDir()
	manifest := filepath.Join(t.TempDir(), "manifest")
	files := 0
	for i := range 3 {
		r, err := (&Staging{From: from, To: to, Manifest: manifest, Share: i, Shares: 3}).Run(t.Context())
		ok(t, err)
		if r.Sealed != (i == 2) {
			t.Errorf("process %d sealed: %v", i+1, r.Sealed)
		}
		files += r.Files
		if i == 0 {
			ok(t, os.WriteFile(filepath.Join(from, "a", "late"), []byte("late"), 0o600))
			ok(t, os.WriteFile(filepath.Join(from, "a", "f11"), []byte("changed"), 0o600))
		}
	}
	compareTrees(t, to, from)
	if left, err := filepath.Glob(manifest + ".*"); err != nil || len(left) > 0 {
		t.Errorf("journals are left: %v, %v", left, err)
	}
	if files < 25 {
		t.Errorf("the processes copied %d files, want at least 25", files)
	}
}

// A file that cannot be copied is named, and the others are copied.
func TestStagingNamesFailures(t *testing.T) {
	t.Parallel()
	from, to := sourceTree(t), t.TempDir()
	ok(t, os.MkdirAll(filepath.Join(to, "a", "f05", "in the way"), 0o755))
	s := Staging{From: from, To: to, Manifest: filepath.Join(t.TempDir(), "manifest")}
	r, err := s.Run(t.Context())
	if err == nil || !strings.Contains(err.Error(), "a/f05") || len(r.Failed) != 1 || r.Sealed {
		t.Fatalf("a directory stands in the way of a/f05: %v, %+v", err, r)
	}
	if _, err := os.Stat(s.Manifest); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("there is a manifest: %v", err)
	}
	ok(t, os.RemoveAll(filepath.Join(to, "a", "f05")))
	r, err = s.Run(t.Context())
	ok(t, err)
	if r.Same != 23 || !r.Sealed {
		t.Errorf("the second try found %d of 24 files copied; sealed: %v", r.Same, r.Sealed)
	}
	compareTrees(t, to, from)
}
