package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
)

// fsck checks a cluster that is whole.
func (s *story) fsck() {
	t := s.t
	s.must("put", "fsck_test.go", "/checked")
	var r admin.FsckReport
	if err := json.Unmarshal([]byte(s.must("fsck", "--json", "--tmp-dir", t.TempDir())), &r); err != nil || r.Inodes < 2 || r.Stripes == 0 || len(r.Findings)+len(r.Unchecked) > 0 {
		t.Errorf("a healthy cluster: %+v, %v", r, err)
	}
	if out := s.must("fsck", "--repair"); !strings.HasPrefix(out, "checked ") {
		t.Errorf("a healthy cluster: %s", out)
	}
	s.fails(admin.FsckIncomplete, "no such file or directory", "fsck", "--tmp-dir", "/none")
	state := filepath.Join(t.TempDir(), "state")
	if out := s.must("fsck", "--state", state); !strings.HasPrefix(out, "checked ") {
		t.Errorf("fsck --state: %s", out)
	}
	if err := os.WriteFile(state, []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.fails(admin.FsckIncomplete, "remove the file to begin anew", "fsck", "--state", state)
	s.fails(cli.ExitUsage, "usage: rfs fsck", "fsck", "/a")
}
