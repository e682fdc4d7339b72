package mountd

import (
	"bytes"
	"os"
	"testing"
)

// A mount in the background keeps its messages without the mount option log, too.
func TestMessagesOfAMountAreLogged(t *testing.T) {
	if _, err := os.Stat(journal); err == nil {
		t.Skip("they go to systemd's journal here")
	}
	t.Setenv(ReadyFD, "3")
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	dir := t.TempDir()
	log, done, err := mountLog("", dir, false)
	if err != nil {
		t.Fatal(err)
	}
	log.Warn("a target is slow")
	done()
	path, err := defaultLog(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(path)
	if text, err := os.ReadFile(path); err != nil || !bytes.Contains(text, []byte("a target is slow")) {
		t.Errorf("the log has %q, %v", text, err)
	}
}
