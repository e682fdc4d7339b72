// Package hosttest skips the tests for which a machine or its user lacks the rights.
package hosttest

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// Admin returns nil if the process is root, and may mount and make namespaces. Root in a container often may not.
func Admin() error {
	if os.Geteuid() != 0 || !host.HasCapability(unix.CAP_SYS_ADMIN) {
		return errors.New("mounts and namespaces need root with CAP_SYS_ADMIN")
	}
	return nil
}

// RootMounts returns nil if the process can make FUSE mounts as root.
func RootMounts() error {
	if err := Admin(); err != nil {
		return err
	}
	return host.CheckFUSE(true, false)
}

// Mounts returns nil if the process can make FUSE mounts, as root or through fusermount3.
func Mounts() error {
	if os.Geteuid() == 0 {
		return RootMounts()
	}
	return host.CheckFUSE(false, false)
}

// Needs skips the test unless the check passes.
func Needs(t testing.TB, check func() error) {
	t.Helper()
	if err := check(); err != nil {
		t.Skip(err)
	}
}
