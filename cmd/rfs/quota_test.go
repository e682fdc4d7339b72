package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"rfs/cmd/internal/admin"
	"rfs/internal/host"
	"rfs/raftmeta/attr"
)

func TestQuotaCommands(t *testing.T) {
	t.Parallel()
	s, _ := newStory(t, smallCluster)
	dir := t.TempDir()
	randomFile(t, filepath.Join(dir, "small"), 1000)
	randomFile(t, filepath.Join(dir, "big"), 2<<20)
	s.must("mkdir", "-p", "/q/inner")
	s.must("quota", "set", "/q", "--size", "1MiB", "--files", "1k")
	s.must("quota", "set", "/q", "--files", "10") // leaves the bytes
	s.must("quota", "set", "/q/inner")
	s.must("put", filepath.Join(dir, "small"), "/q/")
	s.must("put", filepath.Join(dir, "small"), "/q/inner/")
	s.fails(1, " is 1048576 bytes", "put", filepath.Join(dir, "big"), "/q/")
	s.must("rm", "-r", "-f", "/q/big")

	var lines []admin.QuotaLine
	if err := json.Unmarshal([]byte(s.must("quota", "ls", "--json", "/q")), &lines); err != nil {
		t.Fatal(err)
	}
	if len(lines) != 1 || lines[0].Path != "/q" || lines[0].Limit != (attr.Quota{Bytes: 1 << 20, Files: 10}) || lines[0].Used.Bytes < 1000 {
		t.Errorf("quota ls: %+v", lines)
	}
	if out := s.must("quota", "ls"); !strings.Contains(out, "/q/inner") {
		t.Errorf("quota ls: %s", out)
	}
	sizes := func() (sums []admin.TreeSize) {
		if err := json.Unmarshal([]byte(s.must("du", "--json", "/q", "/")), &sums); err != nil {
			t.Fatal(err)
		}
		return sums
	}
	counted := sizes()
	s.must("quota", "remove", "/q", "/q/inner")
	if read := sizes(); counted[0].Bytes < 2000 || counted[0] != read[0] || counted[1] != read[1] {
		t.Errorf("du: %+v by the counters, %+v by the files", counted, read)
	}
	s.fails(4, "no quota", "quota", "remove", "/q")

	uid := strconv.Itoa(os.Getuid())
	s.must("quota", "set", "--user", uid, "--group", "4711", "--files", "6")
	s.until("the leader has counted the files", func() bool {
		lines = nil
		if err := json.Unmarshal([]byte(s.must("quota", "ls", "--json", "--user", uid)), &lines); err != nil {
			t.Fatal(err)
		}
		return !lines[0].Counting
	})
	if len(lines) != 1 || lines[0].UID == nil || int(*lines[0].UID) != os.Getuid() || lines[0].Used.Bytes < 2000 {
		t.Errorf("quota ls --user: %+v", lines)
	}
	s.fails(1, "the quota of user "+uid+" is 6 files", "mkdir", "-p", "/q/1/2/3/4/5/6")
	s.must("quota", "rm", "--user", uid)
	s.must("mkdir", "-p", "/q/1/2/3/4/5/6")
	if out := s.must("quota", "ls"); !strings.Contains(out, "group 4711") || !strings.Contains(out, "user "+host.UserName(uint32(os.Getuid()))) {
		t.Errorf("quota ls: %s", out)
	}
	s.fails(2, "no such person", "quota", "set", "--user", "no such person")
	s.fails(2, "name a directory", "quota", "set")
	s.fails(2, "not a number of files", "quota", "set", "/q", "--files", "1.5")
	s.fails(2, `size "much"`, "quota", "set", "/q", "--size", "much")
	s.fails(1, "not a directory", "quota", "set", "/q/small")
}
