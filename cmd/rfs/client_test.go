package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"rfs"
	"rfs/client"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/raftmeta/attr"
)

func (s *story) clients() {
	cfg, err := config.LoadClient(s.config)
	if err != nil {
		s.t.Fatal(err)
	}
	fs, err := admin.Open(s.t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		s.t.Fatal(err)
	}
	defer fs.End()
	f, err := fs.CreatePath(s.t.Context(), "/evicted", attr.CreateSpec{Mode: 0o600}, client.OpenWrite)
	if err != nil {
		s.t.Fatal(err)
	}
	s.must("client", "ls")
	var all []attr.SessionInfo
	if err := json.Unmarshal([]byte(s.must("client", "ls", "--json")), &all); err != nil {
		s.t.Fatal(err)
	}
	if !slices.ContainsFunc(all, func(x attr.SessionInfo) bool { return x.ID == fs.Session() && x.Writing+x.Dirs > 0 }) {
		s.t.Errorf("session %d is not among %+v", fs.Session(), all)
	}
	s.fails(cli.ExitNotFound, "rfs client ls", "client", "evict", "no-such-node")
	if out := s.must("client", "evict", fmt.Sprint(fs.Session())); !strings.Contains(out, "has ended") || !strings.Contains(out, "is lost") {
		s.t.Errorf("evict printed %q", out)
	}
	if _, err := f.WriteAt(s.t.Context(), []byte("late"), 0); err == nil {
		err = f.Sync(s.t.Context())
		if !errors.Is(err, rfs.ErrSessionLost) {
			s.t.Errorf("an evicted client syncs: %v", err)
		}
	}
	s.fails(cli.ExitNotFound, "rfs client ls", "client", "evict", fmt.Sprint(fs.Session()))
	s.nodeKeys()
}

func (s *story) nodeKeys() {
	dir := s.t.TempDir()
	s.must("client", "key", "--dir", dir, "--ttl", "1d", "n1", "n2")
	if id, err := config.ReadKey(dir + "/n2.key"); err != nil || id.Keys[0].Node.Label.Expires == 0 {
		s.t.Errorf("the key is %+v, %v", id, err)
	}
	s.fails(cli.ExitCode(rfs.ErrExist), "another --dir", "client", "key", "--dir", dir, "n2")
	s.fails(2, "rfs client revoke", "client", "key", "--dir", dir, "revoke", "n3")
	s.must("client", "revoke", "n1")
	if out := s.must("client", "revoked"); out != "n1\n" {
		s.t.Errorf("revoked printed %q", out)
	}
	s.fails(1, "revoked for good", "client", "key", "--dir", dir, "n1")
}
