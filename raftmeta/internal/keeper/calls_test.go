package keeper

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// obliging is a connection to targets that carry out every request.
type obliging struct {
	transport.Conn
	meanwhile func()
}

func (obliging) Done() <-chan struct{} { return nil }
func (obliging) Close() error          { return nil }

func (c obliging) Call(context.Context, wire.Op, []byte, transport.Buf, transport.Buf) (transport.Reply, error) {
	c.meanwhile()
	return transport.Reply{}, nil
}

// restart lets target i come back from a crash.
func (r *rig) restart(i int) {
	t := r.st.Map().Targets[i]
	op := &metapb.RegisterTarget{Id: t.ID[:], Node: node[:], Name: t.Name, Capacity: t.Capacity}
	r.must(&metapb.Command{Op: &metapb.Command_RegisterTarget{RegisterTarget: op}})
}

func TestTheKeeperFlushesAsFsyncDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, meanwhile := newIdleRig(t), func() {}
		r.conn = obliging{meanwhile: func() { meanwhile() }}
		layout := r.st.Map().Pools[0].Layout(0)
		repack := func() error { return r.term.copyPack(&state.SparsePack{Layout: layout}, &wire.Repack{}) }
		flush := func() error { return r.term.eachDurably(layout.Pool, allSlots, r.term.sync) }
		if err := errors.Join(repack(), flush()); err != nil {
			t.Fatal(err)
		}
		meanwhile = func() { r.restart(0) }
		if err := repack(); !errors.Is(err, rfs.ErrUnavailable) {
			t.Errorf("a repack during a crash: %v", err)
		}
		meanwhile = func() {}
		r.restart(1) // it stays a holder until the leaders report
		sweep := r.term.sweep(state.OrphanTrim{Layout: layout, End: attr.MaxFileSize})
		for what, err := range map[string]error{"repack": repack(), "flush": flush(), "truncation": sweep} {
			if !errors.Is(err, rfs.ErrUnavailable) {
				t.Errorf("a %s without a holder: %v", what, err)
			}
		}
	})
}

// A target may crash between a TRIM and the SYNC that should cover it.
func TestATargetThatRestartsIsCalledAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, calls := newIdleRig(t), 0
		err := r.term.each(r.st.Map().Pools[0].ID, allSlots, func(m *placement.Map, id rfs.TargetID) error {
			if id != m.Targets[0].ID {
				return nil
			}
			if calls++; calls == 1 {
				r.restart(0)
			}
			return nil
		})
		if err != nil || calls != 2 {
			t.Errorf("%d calls: %v", calls, err)
		}
	})
}
