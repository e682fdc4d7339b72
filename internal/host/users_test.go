package host

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

// A name service that hangs for one user does not hold the caller, and names that user once it answers.
func TestNamesWithANameServiceThatHangs(t *testing.T) {
	dir := t.TempDir()
	const script = `#!/bin/sh
case $3 in
471100) echo "ldap-ada:*:471100:1::/:" ;;
471101) cat "$0.answer" ;;
*) exit 2 ;;
esac
`
	getent := filepath.Join(dir, "getent")
	if err := os.WriteFile(getent, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mkfifo(getent+".answer", 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	entries.Clear()
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if got := UserNames(over, []uint32{471101}); got[0] != "471101" {
		t.Errorf("without an answer: %q", got)
	}
	if err := os.WriteFile(getent+".answer", []byte("ldap-bob:*:471101:1::/:\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := UserNames(t.Context(), []uint32{471100, 471101, 471102, 471100}); !slices.Equal(got, []string{"ldap-ada", "ldap-bob", "471102", "ldap-ada"}) {
		t.Errorf("names: %q", got)
	}
}
