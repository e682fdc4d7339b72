package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/internal/keptmap"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/group"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// A Survivor is the store of a stopped replica whose cluster has permanently lost the majority of its replicas.
// Recover makes this replica the only member, so that the cluster can continue.
//
// The survivor may lack the newest acknowledged commands, and may have some that were never acknowledged. It keeps all
// that it has. Machine.Leap skips the numbers and epochs that the cluster may have handed out since.
type Survivor struct {
	dir   string
	fs    vfs.FS
	store *group.Stopped
	st    *state.Machine
	lost  uint64           // how many later inode numbers to delete from the targets
	heard *[]keptmap.Known // the maps that LearnMap has found, or nil; a pointer, so that a Survivor stays comparable
}

// Recovery describes the state from which a recovered cluster continues.
type Recovery struct {
	Cluster rfs.UUID      `json:"cluster"`
	Replica uint64        `json:"replica"` // the only member from now on
	Members []attr.Member `json:"members"` // before the recovery
	// Index is that of the last command in the store. Later commands are lost.
	Index    uint64     `json:"index"`
	Term     uint64     `json:"term"`
	Time     *time.Time `json:"time,omitempty"` // of that command; nil: the store does not say
	Inodes   uint64     `json:"inodes"`
	Sessions int        `json:"sessions"`
	Group    uint32     `json:"group,omitempty"` // the Raft group
}

// OpenSurvivor opens the store in dir, which no daemon may be using. A nil fs is the operating system's.
func OpenSurvivor(dir string, fs vfs.FS, log *slog.Logger) (*Survivor, error) {
	return newSurvivor(dir, fs, log, lostNumbers, group.OpenStopped)
}

// Restore makes a store in dir, which must be empty, from a backup. The replica gets an id that no lost replica had.
// Recover then makes it the only member.
func Restore(dir string, fs vfs.FS, backup io.Reader, log *slog.Logger) (*Survivor, error) {
	return newSurvivor(dir, fs, log, 0, func(cfg group.Config) (*group.Stopped, error) { return group.Restore(cfg, backup, state.MemberLeap) })
}

// RestoreGroups is Restore for the Raft groups of a backup for which want returns true. dir is the host's directory,
// and each store goes to its StoreDir. After an error it returns the stores that it has made.
func RestoreGroups(dir string, fs vfs.FS, backup io.Reader, want func(group uint32) bool, log *slog.Logger) (all []*Survivor, err error) {
	err = codec.ReadGroups(backup, func(number uint32, one io.Reader) error {
		if !want(number) {
			return codec.SkipBackup(one)
		}
		s, err := Restore(StoreDir(dir, number), fs, one, log)
		if err == nil {
			all = append(all, s)
		}
		return err
	})
	return all, err
}

func newSurvivor(dir string, fs vfs.FS, log *slog.Logger, lost uint64, open func(group.Config) (*group.Stopped, error)) (_ *Survivor, err error) {
	s := &Survivor{dir: dir, fs: cmp.Or(fs, vfs.Default), lost: lost}
	s.store, err = open(group.Config{Dir: dir, FS: s.fs, Log: cmp.Or(log, slog.New(slog.DiscardHandler)), Machine: func(db *pebble.DB) group.Machine {
		s.st = state.New(db)
		return &machine{st: s.st, newest: placement.Newest}
	}})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Discard closes and deletes a store that Restore has made. The stores of other groups in its directory stay.
func (s *Survivor) Discard() error {
	isGuest := groupstate.Of(s.st).Standing().Self != nil
	err := errors.Join(s.Close(), group.RemoveStore(s.fs, s.dir))
	if err == nil && isGuest {
		err = s.fs.Remove(s.dir) // the daemon would start an empty replica there
	}
	return err
}

// Close closes the store.
func (s *Survivor) Close() error { return s.store.Close() }

// Report describes the state from which the cluster would continue.
func (s *Survivor) Report() (Recovery, error) {
	now := s.st.Summary()
	first, last, term := s.store.Log()
	rec := Recovery{Members: now.Members.Members, Index: max(last, now.Index), Term: term, Inodes: now.Counters.Inodes, Sessions: now.Sessions}
	rec.Cluster, rec.Replica = s.store.Identity()
	rec.Group = groupstate.Of(s.st).Standing().Self.GetNumber()
	for i := last; i >= first && rec.Time == nil; i-- {
		cmd, err := s.command(i)
		if err != nil {
			return rec, err
		}
		if at := cmd.GetTime(); at != 0 {
			rec.Time = new(time.Unix(0, at))
		}
	}
	return rec, nil
}

// command returns the command of a log entry; nil if the entry has none.
func (s *Survivor) command(index uint64) (*metapb.Command, error) {
	e, err := s.store.Entry(index)
	return commandOf(&e), err
}

// LearnMap asks the storage daemons for their cluster maps, so that Recover continues from the newest one. It also
// reads the map in stateDir, this host's node.state_dir. It returns the epoch of the chosen map, and a line for each
// node that gave none. It does nothing in a further Raft group, and then returns the epoch 0.
func (s *Survivor) LearnMap(
	ctx context.Context, tr transport.Transport, arena metapb.Arena, stateDir string,
) (epoch rfs.Epoch, silent []string, err error) {
	if !s.ownsMap() {
		return 0, nil, nil
	}
	own, err := s.known()
	if err != nil {
		return 0, nil, err
	}
	all := []keptmap.Known{own}
	if local, err := keptmap.Read(stateDir, own.Map.ClusterID); err == nil { // only a host with targets has one
		all = append(all, local)
	}
	all, silent = keptmap.Ask(ctx, tr, arena, all...)
	s.heard = &all
	gaps := keptmap.Choose(all).Gaps
	return gaps[len(gaps)-1].After, silent, ctx.Err()
}

func (s *Survivor) ownsMap() bool { return groupstate.Of(s.st).Standing().Self == nil }

// known returns the store's own map.
func (s *Survivor) known() (k keptmap.Known, err error) {
	k.Map = s.st.Map()
	k.Gaps, err = keptmap.StoredGaps(s.st)
	return k, err
}

// adoptMap gives the state the best of all maps, and records the recovery for the daemons that were not heard.
func (s *Survivor) adoptMap(t *state.Tx, index uint64, gaps []keptmap.Gap) error {
	var next keptmap.Known
	s.st.AdoptMap(t, index, func(own *placement.Map) (*placement.Map, int) {
		all := []keptmap.Known{{Map: own, Gaps: gaps}}
		if s.heard != nil {
			all = append(all, *s.heard...)
		}
		next = keptmap.Choose(all)
		return next.Map, keptmap.Missed(all)
	})
	if !next.Map.Has(withRecords) {
		return nil
	}
	op := &metapb.Record{Key: []byte(keptmap.RecordKey), Value: keptmap.EncodeGaps(next.Gaps)}
	rep := s.st.Apply(t, index, &metapb.Command{Op: &metapb.Command_Record{Record: op}})
	return metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep)
}

// lostNumbers is how many inode numbers after a survivor's last one are deleted from the targets: their names are
// lost. A restore deletes none, since a newer backup may know them.
const lostNumbers = 1 << 16

// Recover makes the replica the only member of its cluster, at addr, in one atomic step. A replica that then runs on
// the store leads at once, and others can be added to it. Call LearnMap first: otherwise the targets stay down if slots
// have moved since the store's last command.
func (s *Survivor) Recover(addr transport.Addr) error {
	now := s.st.Summary()
	_, id := s.store.Identity()
	_, last, term := s.store.Log()
	last, term = max(last, now.Index), max(term, now.Term)
	ownsMap := s.ownsMap()
	own, err := s.known()
	if err != nil {
		return err
	}
	_, err = s.st.Update(last, term, func(t *state.Tx) error {
		for i := now.Index + 1; i <= last; i++ {
			cmd, err := s.command(i)
			if err != nil {
				return err
			}
			if cmd != nil {
				s.st.Apply(t, i, cmd)
			}
		}
		if ownsMap {
			if err := s.adoptMap(t, last, own.Gaps); err != nil {
				return err
			}
		}
		s.st.Leap(t, last, s.lost, hlc.FromTime(time.Now()))
		s.st.BecomeOnlyMember(t, attr.Member{ID: id, Addr: addr})
		return s.store.RestartLog(t.Batch, last, term)
	})
	if err != nil {
		return fmt.Errorf("recover the metadata store in %s: %w", s.dir, err)
	}
	return s.store.Sync()
}
