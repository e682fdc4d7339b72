package subtree

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
)

// Snapshots returns the snapshots of the account that contains the scope, and the path from the top of that account
// to the scope's directory.
func (p *Scope) Snapshots(ctx context.Context) (set *metapb.SnapshotSet, way [][]byte, _ error) {
	var all []*metapb.Snapshot
	for op := (&metapb.ListSnapshots{}); ; op.After = all[len(all)-1].GetIndex() {
		rep, err := p.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListSnapshots{ListSnapshots: op}})
		if err != nil {
			return nil, nil, err
		}
		if set, all = rep.GetSnapshots(), append(all, rep.GetSnapshots().GetAll()...); !rep.GetMore() {
			set.All = all
			return set, rep.GetWay(), nil
		}
	}
}

// CreateSnapshot makes a snapshot of the account whose top is the scope, and returns when the snapshot is durable. An
// empty name defaults to the time. It waits while the files of a new quota are being counted. If ctx ends, the
// snapshot may still be created. It fails with rfs.ErrQuota if the policy requires more time since the last snapshot.
func (p *Scope) CreateSnapshot(ctx context.Context, name string) (*metapb.Snapshot, error) {
	var s *metapb.Snapshot
	for wait := 2 * time.Millisecond; ; wait = min(wait*3/2, 250*time.Millisecond) {
		var err error
		if s == nil {
			s, err = p.beginSnapshot(ctx, name)
		} else {
			s, err = p.progressOf(ctx, s)
		}
		if s.GetReady() || err != nil && !errors.Is(err, rfs.ErrWouldBlock) {
			return s, err
		}
		if pause.For(ctx, wait); ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
}

func (p *Scope) beginSnapshot(ctx context.Context, name string) (*metapb.Snapshot, error) {
	rep, err := p.changeItself(ctx, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_CreateSnapshot{CreateSnapshot: &metapb.CreateSnapshot{Name: []byte(name)}}})
	return rep.GetSnapshot(), err
}

// ErrSnapshotFailed is wrapped by the error for a snapshot that was started but did not complete.
var ErrSnapshotFailed = errors.New("the snapshot has failed")

// progressOf fetches the current state of a snapshot that is being created.
func (p *Scope) progressOf(ctx context.Context, s *metapb.Snapshot) (*metapb.Snapshot, error) {
	set, _, err := p.Snapshots(ctx)
	switch i := slices.IndexFunc(set.GetAll(), func(x *metapb.Snapshot) bool { return x.GetTag() == s.GetTag() }); {
	case err != nil:
		return nil, err
	case i >= 0:
		return set.GetAll()[i], nil
	case bytes.Equal(set.GetFailed(), s.GetName()):
		return nil, fmt.Errorf("%w: %s", ErrSnapshotFailed, set.GetFailure())
	}
	return nil, fmt.Errorf("%w: it was removed meanwhile", ErrSnapshotFailed)
}

// RemoveSnapshot removes a snapshot of the account whose top is the scope. Its space is freed in the background.
func (p *Scope) RemoveSnapshot(ctx context.Context, name string) error {
	_, err := p.changeItself(ctx, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_RemoveSnapshot{RemoveSnapshot: &metapb.RemoveSnapshot{Name: []byte(name)}}})
	return err
}

// SetSnapshotRule replaces the snapshot rule of the account whose top is the scope.
func (p *Scope) SetSnapshotRule(ctx context.Context, rule *metapb.SnapshotRule) error {
	_, err := p.changeItself(ctx, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SnapshotRule{SnapshotRule: rule}})
	return err
}

// SetPolicy changes the policy of the account whose top is the scope. It requires a key with the role "member".
func (p *Scope) SetPolicy(ctx context.Context, op *metapb.SetPolicy) error {
	_, err := p.changeItself(ctx, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SetPolicy{SetPolicy: op}})
	return err
}

func (p *Scope) changeItself(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	if err := p.Itself(); err != nil {
		return nil, err
	}
	return p.change(ctx, cmd)
}

// Diff calls page with each page of the differences below the scope's directory between the snapshots from and to. An
// empty to stands for the present state. The differences are not sorted.
func (p *Scope) Diff(ctx context.Context, from, to string, page func(*metapb.SubtreeReply) error) error {
	for op := (&metapb.Diff{From: []byte(from), To: []byte(to)}); ; {
		rep, err := p.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Diff{Diff: op}})
		if err == nil {
			err = page(rep)
		}
		if op.Cursor = rep.GetNext(); err != nil || len(op.Cursor) == 0 {
			return err
		}
	}
}
