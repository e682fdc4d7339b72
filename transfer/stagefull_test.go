package transfer

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"rfs"
)

// A file that does not fit leaves no part behind, and does not keep the others from the destination.
func TestStagingToAFullDisk(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	if err := syscall.Mount("tmpfs", to, "tmpfs", 0, "size=1m"); err != nil {
		t.Skipf("a small file system takes root: %v", err)
	}
	t.Cleanup(func() { ok(t, syscall.Unmount(to, syscall.MNT_DETACH)) })
	ok(t, os.WriteFile(filepath.Join(from, "big"), []byte(strings.Repeat("x", 2<<20)), 0o644))
	ok(t, os.WriteFile(filepath.Join(from, "small"), []byte("x"), 0o644))
	r, err := (&Staging{From: from, To: to, Jobs: 1}).Run(t.Context())
	if err == nil || r.Sealed || r.Files != 1 || len(r.Failed) != 1 || !strings.HasPrefix(r.Failed[0], "big: ") {
		t.Errorf("%+v, %v", r, err)
	}
	if parts, err := filepath.Glob(filepath.Join(to, ".rfs-part-*")); err != nil || len(parts) > 0 {
		t.Errorf("left: %v, %v", parts, err)
	}
}

func TestAManifestReplacesNoResult(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	ok(t, os.WriteFile(filepath.Join(from, "summary.json"), []byte("a result"), 0o644))
	if r, err := (&Staging{From: from, To: to, Manifest: filepath.Join(to, "summary.json")}).Run(t.Context()); !errors.Is(err, rfs.ErrInvalid) || r.Sealed {
		t.Errorf("%+v, %v", r, err)
	}
}
