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
}
