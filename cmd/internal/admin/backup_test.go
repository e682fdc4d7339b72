package admin

import (
	"context"
	"errors"
	"io"
	"os"
	"testing"

	"rfs"
)

// A backup whose replica stops begins again, but not for ever, and keeps nothing of the earlier tries.
func TestABackupBeginsAgain(t *testing.T) {
	for breaks, want := range map[int]error{1: nil, backupTries: rfs.ErrStale} {
		f, err := os.Create(t.TempDir() + "/backup")
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		_, _, err = fillBackup(t.Context(), func(_ context.Context, w io.Writer, _ func(int64)) (uint64, int64, error) {
			if breaks--; breaks >= 0 {
				io.WriteString(w, "a longer part")
				return 0, 0, rfs.ErrStale
			}
			n, err := io.WriteString(w, "whole")
			return 1, int64(n), err
		}, f, NewProgress(io.Discard, "files", true))
		if got, _ := os.ReadFile(f.Name()); !errors.Is(err, want) || err == nil && string(got) != "whole" {
			t.Errorf("the file has %q: %v", got, err)
		}
	}
}
