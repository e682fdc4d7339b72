package transfer

import (
	"os"
	"syscall"
	"testing"
)

// The tests compare the modes of the files that they make.
func TestMain(m *testing.M) {
	syscall.Umask(0o022)
	os.Exit(m.Run())
}
