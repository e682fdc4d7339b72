package session

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/random"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Backup writes the state of the metadata service to w, as of one moment, while the service goes on. It returns the
// number of keys and bytes. progress, if it is not nil, is called with the bytes so far.
//
// A backup goes on after an election. If the replica that began it has stopped, the error wraps rfs.ErrStale, and the
// caller can begin again at once.
//
// Several Raft groups are copied one after the other, each as of its own moment. The backup fails if one of them does
// not answer.
//
// A backup that may be restored belongs inside KeepPacks.
func (c *Client) Backup(ctx context.Context, w io.Writer, progress func(bytes int64)) (keys uint64, bytes int64, err error) {
	before, err := c.everyGroup(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("backup of the metadata: %w", err)
	}
	if len(before) == 1 {
		keys, bytes, err = before[0].BackupGroup(ctx, w, progress)
	} else {
		keys, bytes, err = backupGroups(ctx, before, w, progress)
	}
	if err != nil || !c.service.Has(withRaftGroups) {
		return keys, bytes, err
	}
	after, err := c.everyGroup(ctx)
	if err == nil && slices.ContainsFunc(after, func(g *Client) bool { return !slices.Contains(before, g) }) {
		err = fmt.Errorf("a group has been added: start again: %w", rfs.ErrStale)
	}
	return keys, bytes, failed(err, "backup of the metadata")
}

// KeepPacks calls backup, which should store a Backup durably. For the given time the cluster then keeps the packs of
// small files that the backup names, even if it rewrites them. The time 0 frees what earlier calls have kept. Before
// placement.Version9 nothing is kept, and kept is false.
func (c *Client) KeepPacks(ctx context.Context, length time.Duration, backup func() error) (kept bool, err error) {
	m, err := c.RefreshMap(ctx)
	if err != nil {
		return false, err
	}
	if !m.Has(withKeptPacks) {
		return false, backup()
	}
	op := &grouppb.KeepPacks{Length: int64(length), Backup: random.Uint64()}
	if err = c.promisePacks(ctx, op); err == nil {
		err = backup()
	}
	if op.Done = true; err == nil {
		err = c.promisePacks(ctx, op)
	}
	return err == nil && length > 0, err
}

func (c *Client) promisePacks(ctx context.Context, op *grouppb.KeepPacks) error {
	ctx, cancel := context.WithTimeout(ctx, codec.BackupIdle)
	defer cancel()
	cmd := &grouppb.Command{Op: &grouppb.Command_KeepPacks{KeepPacks: op}}
	groups, err := c.everyGroup(ctx)
	for i := 0; i < len(groups) && err == nil; i++ {
		_, err = groups[i].service.Command(ctx, cmd.Wrap())
	}
	return failed(err, "backup of the metadata")
}

func backupGroups(ctx context.Context, groups []*Client, w io.Writer, progress func(bytes int64)) (keys uint64, bytes int64, err error) {
	write := func(line string) error {
		n, err := io.WriteString(w, line)
		bytes += int64(n)
		return err
	}
	if err := write(codec.GroupsBackup); err != nil {
		return 0, bytes, err
	}
	for _, g := range groups {
		if err := write(fmt.Sprintf(codec.NextGroup, g.number)); err != nil {
			return keys, bytes, err
		}
		k, n, err := g.BackupGroup(ctx, w, func(n int64) {
			if progress != nil {
				progress(bytes + n)
			}
		})
		if keys, bytes = keys+k, bytes+n; err != nil {
			return keys, bytes, err
		}
	}
	err = write(codec.EndOfGroups)
	return keys, bytes, err
}

// BackupGroup is Backup for c's own Raft group alone (see Group).
func (c *Client) BackupGroup(ctx context.Context, w io.Writer, progress func(bytes int64)) (keys uint64, bytes int64, err error) {
	n, err := fmt.Fprintf(w, "%s%d\n", codec.BackupMagic, codec.BackupVersion)
	if err != nil {
		return 0, 0, err
	}
	bytes = int64(n)
	source := backupSource{c: c, op: &metapb.Backup{Id: random.Uint64() | 1, OneGroup: true}}
	for eof := false; !eof; {
		rep, err := source.next(ctx)
		if err != nil {
			return keys, bytes, fmt.Errorf("backup of the metadata: %w", err)
		}
		body := rep.GetValue()
		eof = rep.GetEof()
		if err := codec.Pairs(body, func(_, _ []byte) error { keys++; return nil }); err != nil {
			return keys, bytes, fmt.Errorf("backup of the metadata: %w", err)
		}
		head := binary.LittleEndian.AppendUint32(nil, uint32(len(body)))
		head = binary.LittleEndian.AppendUint32(head, codec.Checksum(body))
		if _, err := w.Write(append(head, body...)); err != nil {
			return keys, bytes, err
		}
		if bytes += int64(len(head) + len(body)); progress != nil {
			progress(bytes)
		}
	}
	end := binary.LittleEndian.AppendUint64(make([]byte, 8), keys)
	_, err = w.Write(end)
	return keys, bytes + int64(len(end)), err
}

// A backupSource fetches the chunks of a backup, all from the replica that led when it began.
type backupSource struct {
	c      *Client
	op     *metapb.Backup
	former *remote.Peer // that replica, once another one leads
}

// next returns the answer with the next chunk.
func (s *backupSource) next(ctx context.Context) (*metapb.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, codec.BackupIdle)
	defer cancel()
	rep, err := s.fetch(ctx)
	if err != nil {
		return nil, err
	}
	if s.op.Seq > 0 && rep.GetMember() != s.op.Replica { // a replica of an earlier release does not check that
		return nil, fmt.Errorf("another replica leads now: start again: %w", rfs.ErrStale)
	}
	s.op.Seq, s.op.Replica = s.op.Seq+1, rep.GetMember()
	return rep, nil
}

func (s *backupSource) fetch(ctx context.Context) (*metapb.Response, error) {
	req := &metapb.AdminRequest{Cluster: s.c.clusterBytes(), Kind: &metapb.AdminRequest_Backup{Backup: s.op}}
	if s.former != nil {
		if rep := s.askEach(ctx, req, s.former); rep != nil {
			return rep, nil
		}
	}
	rep := new(metapb.Response)
	err := s.c.service.Do(ctx, wire.OpAdmin, req, rep, codec.ChunkSize+4096)
	if errors.Is(err, rfs.ErrStale) {
		if rep := s.askEach(ctx, req, s.c.service.Peers()...); rep != nil {
			return rep, nil
		}
	}
	return rep, err
}

// askEach returns the chunk from the first of the replicas that has it, or nil.
func (s *backupSource) askEach(ctx context.Context, req *metapb.AdminRequest, peers ...*remote.Peer) *metapb.Response {
	s.former = nil
	for _, p := range peers {
		attempt, cancel := context.WithTimeout(ctx, 2*remote.FirstAttempt)
		rep, err := s.c.service.AdminAt(attempt, p, req)
		cancel()
		if err == nil {
			s.former = p
			return rep
		}
	}
	return nil
}
