package admin

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// Evict ends and returns the sessions that name selects: one session by its number, or all sessions of a node.
func Evict(ctx context.Context, cl *node.Cluster, name string) ([]attr.SessionInfo, error) {
	all, err := cl.Meta.Sessions(ctx)
	if err != nil {
		return nil, err
	}
	found := clientsOf(all, name)
	if len(found) == 0 {
		return nil, fmt.Errorf("client %q: %w: `rfs client ls` lists them", name, rfs.ErrNotFound)
	}
	var ids []rfs.SessionID
	for _, s := range found {
		ids = append(ids, s.ID)
	}
	return found, cl.Meta.Evict(ctx, ids...)
}

// clientsOf returns the session with the given number, or all sessions of the given node.
func clientsOf(all []attr.SessionInfo, name string) (found []attr.SessionInfo) {
	id, err := strconv.ParseUint(name, 10, 32)
	for i := range all {
		s := &all[i]
		if err == nil && uint64(s.ID) == id {
			return all[i : i+1]
		}
		label, _, _ := strings.Cut(host.Of(s.Name), ".")
		if name == s.Name || strings.EqualFold(name, host.Of(s.Name)) || strings.EqualFold(name, label) {
			found = append(found, *s)
		}
	}
	return found
}

// ShowClients prints a table of sessions.
func ShowClients(w io.Writer, all []attr.SessionInfo) {
	t := cli.Table(w, "session", "client", "address", "silent", "files", "writing", "directories", "locks", "version", "key")
	for _, s := range all {
		silent := "" // a new leader has not heard from the client yet
		if s.Addr != "" {
			silent = s.Silent.Round(time.Second).String()
		}
		t.AppendRow([]any{s.ID, s.Name, s.Addr, silent, s.Files, s.Writing, s.Dirs, s.Locks, s.Version, s.Key})
	}
	t.Render()
	if len(all) > 0 && all[0].Partial {
		fmt.Fprintln(w, "the numbers lack a metadata group that does not answer: see `rfs meta group ls`")
	}
}

// ShowEvicted prints what the ended sessions have lost.
func ShowEvicted(w io.Writer, found []attr.SessionInfo) {
	for _, s := range found {
		lost := "it had no files open for writing"
		if s.Writing+s.Dirs > 0 {
			lost = fmt.Sprintf("unwritten data of %d open files and %d directories is lost", s.Writing, s.Dirs)
		}
		if s.Partial {
			lost += ", not counting a metadata group that does not answer"
		}
		fmt.Fprintf(w, "session %d of %s has ended: %s\n", s.ID, s.Name, lost)
	}
	fmt.Fprintln(w, "the storage targets refuse its writes; if the client still runs, unmount and mount again there")
}
