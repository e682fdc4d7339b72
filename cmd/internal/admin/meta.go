package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// MemberStatus is what `rfs meta members` shows of a replica.
type MemberStatus struct {
	attr.Member
	Role  string   `json:"role"`            // leader, voter, learner, or lost if its store is gone
	Wrong []string `json:"wrong,omitempty"` // problems with their remedies
}

// Members lists the replicas of a metadata group with their problems. meta is the client of that group.
func Members(ctx context.Context, meta *session.Client, group uint32) ([]MemberStatus, error) {
	leader, err := meta.LeaderStatus(ctx)
	if err != nil {
		return nil, err
	}
	members := make([]MemberStatus, len(leader.Members))
	for i, s := range meta.StatusOf(ctx, leader.Members) {
		m := MemberStatus{Member: leader.Members[i], Role: "voter", Wrong: s.Wrong}
		switch {
		case s.Err == nil && s.ID != m.ID: // another replica, or one without a store, answers at this address
			m.Role = "lost"
		case m.ID == leader.ID:
			m.Role = "leader"
		case m.Learner:
			m.Role = "learner"
			m.Wrong = append(m.Wrong, fmt.Sprintf("it does not vote yet: run `rfs meta add%s %s` again", attr.GroupFlag(group), m.Addr.Address))
		}
		if s.Err != nil {
			m.Wrong = []string{fmt.Sprintf("does not answer: %v", s.Err)}
		}
		members[i] = m
	}
	return members, nil
}

// ShowMembers prints a table of replicas, and their problems.
func ShowMembers(w io.Writer, members []MemberStatus) {
	t := cli.Table(w, "replica", "address", "role")
	for _, m := range members {
		t.AppendRow([]any{m.ID, m.Addr.Address, m.Role})
	}
	t.Render()
	for _, m := range members {
		for _, wrong := range m.Wrong {
			fmt.Fprintf(w, "%s: %s\n", m.Addr.Address, wrong)
		}
	}
}

// BackupResult is what `rfs meta backup --json` prints.
type BackupResult struct {
	File  string `json:"file"`
	Keys  uint64 `json:"keys"`
	Bytes int64  `json:"bytes"`
}

// Backup writes the metadata to a temporary file beside path, and renames it to path when it is complete and synced.
// The number of inodes gives the length of the progress bar.
func Backup(ctx context.Context, cl *node.Cluster, path string, inodes uint64, p *Progress) (res BackupResult, err error) {
	p.Planned(1, int64(inodes)*inodeBytes)
	defer func() { p.End(err) }()
	res.File = path
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".part") // mode 0600
	if err != nil {
		return res, err
	}
	defer os.Remove(f.Name()) // unless it has been renamed
	defer f.Close()
	res.Keys, res.Bytes, err = fillBackup(ctx, cl.Meta.Backup, f, p)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err == nil {
		err = vfs.OS.SyncDir(filepath.Dir(path))
	}
	return res, err
}

// backupTries bounds how often a backup begins.
const backupTries = 4

// A backupFunc is session.Client.Backup.
type backupFunc func(ctx context.Context, w io.Writer, progress func(bytes int64)) (keys uint64, bytes int64, err error)

// fillBackup writes a backup to f. It begins again if the replica that sends it stops.
func fillBackup(ctx context.Context, backup backupFunc, f *os.File, p *Progress) (keys uint64, bytes int64, err error) {
	var shown int64
	for try := 1; ; try++ {
		keys, bytes, err = backup(ctx, io.NewOffsetWriter(f, 0), func(n int64) { p.Moved(0, n-shown); shown = n })
		if err == nil {
			return keys, bytes, f.Truncate(bytes) // an earlier try may have been longer
		}
		if !errors.Is(err, rfs.ErrStale) || try == backupTries {
			return keys, bytes, err
		}
		p.Printf("the replica that sent the backup has stopped: beginning again")
	}
}

// inodeBytes is the approximate size of a file's metadata in a backup, for the progress bar.
const inodeBytes = 250
