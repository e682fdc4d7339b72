package chunkstore_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// A store opens with any number of segments, and keeps only its share of descriptors.
func TestDescriptorsAreBounded(t *testing.T) {
	const limit = 4
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	o := storetest.Options(vfs.OS, dir).WithSegmentFiles(limit)
	o.SegmentSize = chunkstore.MaxPayload
	s := storetest.Open(t, o)
	for stripe := range uint32(6) {
		if err := putFull(s, stripe, chunkstore.MaxPayload/2+1); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	u, err := storetest.Reopen(t, o).Stat()
	links, _ := filepath.Glob("/proc/self/fd/*")
	open := 0
	for _, link := range links {
		if name, _ := os.Readlink(link); strings.HasPrefix(name, dir+"/segments/") {
			open++
		}
	}
	if err != nil || u.Segments < 6 || open != limit {
		t.Errorf("%d descriptors for %d segments, want %d: %v", open, u.Segments, limit, err)
	}
}
