package chunkstore_test

import (
	"errors"
	"syscall"
	"testing"

	"rfs"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// A probe leaves the stored versions and the free space as they were, also if it fails.
func TestProbeHarmsNothing(t *testing.T) {
	d := vfs.NewDisk(0)
	s := storetest.Open(t, storetest.Options(d, "/target"))
	for i := range 3 {
		if err := putFull(s, uint32(i+1), 90_000); err != nil {
			t.Fatal(err)
		}
	}
	before, _ := s.Stat()
	buf := make([]byte, 2<<20)
	if _, _, err := s.Probe(t.Context(), buf, 3); err != nil {
		t.Fatal(err)
	}
	remove := d.Inject(vfs.Rule{Op: vfs.OpRead, Path: "*.data", Err: syscall.EIO})
	if _, _, err := s.Probe(t.Context(), buf, 3); !errors.Is(err, syscall.EIO) {
		t.Errorf("a disk that cannot be read: %v", err)
	}
	remove()
	if _, _, err := s.Probe(t.Context(), buf, int(before.Capacity>>20)); !errors.Is(err, rfs.ErrNoSpace) {
		t.Errorf("more than fits: %v", err)
	}
	if after, _ := s.Stat(); after.Used != before.Used {
		t.Errorf("%d bytes are used, and were %d", after.Used, before.Used)
	}
	if n := readAll(t, s, 3); n != 3 {
		t.Errorf("%d of 3 versions are left", n)
	}
}
