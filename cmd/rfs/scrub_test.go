package main

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
)

// scrub damages a file on a disk of the cluster, and has it found and repaired.
func (s *story) scrub(cluster, dir string) {
	t := s.t
	src := filepath.Join(dir, "rotten")
	data := randomFile(t, src, 3<<20)
	s.must("mkdir", "/deep")
	s.must("put", src, "/deep/rotten")
	var list []admin.ScrubStatus
	look := func() (checked, bad, repaired int64, found []admin.ScrubFinding) {
		if err := json.Unmarshal([]byte(s.must("target", "scrub", "--all", "--wait", "--json")), &list); err != nil {
			t.Fatal(err)
		}
		for _, x := range list {
			checked, bad, repaired, found = checked+x.Checked, bad+x.Bad, repaired+x.Repaired, append(found, x.Found...)
		}
		return checked, bad, repaired, found
	}
	if checked, bad, _, found := look(); len(list) != 7 || checked < 3<<20 || bad != 0 || len(found) != 0 {
		t.Fatalf("a healthy cluster: %+v", list)
	}
	damage(t, cluster, data[100_000:100_100])
	if _, bad, repaired, found := look(); bad != 1 || repaired != 1 || len(found) != 1 || found[0].Path != "/deep/rotten" || !found[0].Repaired {
		t.Fatalf("one flipped bit: %+v", list)
	}
	if _, bad, _, _ := look(); bad != 0 {
		t.Fatalf("after the repair: %+v", list)
	}
	s.must("target", "scrub", list[0].Target)
	s.fails(cli.ExitUsage, "--all", "target", "scrub")
	s.fails(cli.ExitNotFound, "rfs target ls", "target", "scrub", "node9/none")
}

// indexInFile is bytes.Index in a file of some 100 MB. The race detector does not watch mapped memory.
func indexInFile(t *testing.T, name string, b []byte) int {
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	all, merr := syscall.Mmap(int(f.Fd()), 0, int(size), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil || merr != nil {
		t.Fatal(err, merr)
	}
	defer syscall.Munmap(all)
	return bytes.Index(all, b)
}

// damage flips a bit of some bytes, which are on one disk of an embedded cluster.
func damage(t *testing.T, cluster string, b []byte) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(cluster, "*", "t0", "segments", "*.data"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		i := indexInFile(t, name, b)
		if i < 0 {
			continue
		}
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt([]byte{b[0] ^ 1}, int64(i))
		}
		if err != nil || f.Close() != nil {
			t.Fatal(err)
		}
		return
	}
	t.Fatalf("the bytes are in none of %d files", len(files))
}
