package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A state directory of release 0.1 has no version. One of a later release is refused by name.
func TestStateDirectoryOfALaterRelease(t *testing.T) {
	dir := t.TempDir()
	id, err := nodeID(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ format, says string }{
		{"1\n", ""}, {"2\n", "has format 2, this release of rfs knows 1: upgrade rfsd"}, {"two", "restore the file"},
	} {
		if err := os.WriteFile(filepath.Join(dir, "format"), []byte(tt.format), 0o600); err != nil {
			t.Fatal(err)
		}
		again, err := nodeID(dir)
		switch {
		case tt.says == "" && (err != nil || again != id):
			t.Errorf("format %q: %v, %v", tt.format, again, err)
		case tt.says != "" && (err == nil || !strings.Contains(err.Error(), tt.says)):
			t.Errorf("format %q: %v, want %q", tt.format, err, tt.says)
		}
	}
}
