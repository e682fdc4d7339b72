package vfs

import (
	"os"
	"testing"
)

// A store trusts its unsynced records if the boot ID is unchanged. So an unknown ID must never repeat.
func TestUnknownBootIDNeverRepeats(t *testing.T) {
	for _, path := range []string{t.TempDir() + "/missing", os.DevNull} {
		if first, second := readBootID(path), readBootID(path); first == second {
			t.Errorf("%s: both starts have the ID %q", path, first)
		}
	}
}
