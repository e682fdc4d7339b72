package node

import (
	"context"
	"errors"

	"rfs"
	"rfs/internal/keptmap"
	"rfs/placement"
	"rfs/raftmeta/session"
)

// checkedMeta is the metadata service as the target in a bay sees it. It passes each map to the daemon's
// keptmap.Keeper, and fails the target if the service was recovered with an outdated one.
type checkedMeta struct {
	*session.Client
	bay *bay
}

func (c checkedMeta) Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error) {
	m, err := c.Client.Map(ctx, min)
	if err == nil {
		m, err = c.bay.d.revokeAgain(ctx, m)
	}
	if err == nil {
		err = c.bay.d.maps.Admit(ctx, m)
	}
	if err != nil {
		return nil, c.failed(ctx, err)
	}
	return m, nil
}

func (c checkedMeta) RegisterTarget(ctx context.Context, t placement.Target, clean bool) error {
	err := c.bay.d.maps.Check(ctx)
	if err == nil {
		err = c.Client.RegisterTarget(ctx, t, clean)
	}
	return c.failed(ctx, err)
}

// failed acts on an error, and returns it. A recovered map may lack the node, and the next recovery must find it.
func (c checkedMeta) failed(ctx context.Context, err error) error {
	outdated := errors.Is(err, keptmap.ErrOutdated)
	if outdated || errors.Is(err, rfs.ErrNotFound) {
		err = errors.Join(err, c.RegisterNode(ctx, c.bay.d.node))
	}
	if outdated { // the replicas serve until the next recovery
		m, failed := c.RefreshMap(ctx)
		if failed == nil {
			_, failed = c.bay.d.revokeAgain(ctx, m)
		}
		err = errors.Join(err, failed)
	}
	if x := c.bay.current.Load(); outdated && x != nil {
		x.server.Fail(err)
	}
	return err
}
