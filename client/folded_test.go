package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/node"
	"rfs/raftmeta/metatest"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// lateTrims holds TRIMs back.
type lateTrims struct {
	goOn chan struct{}
}

func (l *lateTrims) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	if op == wire.OpTrim {
		select {
		case <-l.goOn:
		case <-ctx.Done():
			return transport.Reply{}, ctx.Err()
		}
	}
	return send(ctx, op, hdr, src, dst)
}

// awaitFold returns when all members of a stripe have nothing but a fold.
func awaitFold(ctx context.Context, d *node.DevCluster, l rfs.Layout, x stripe.Stripe) error {
	c := d.Admin()
	lines := transport.Lines{T: c.Transport}
	defer lines.Close()
	m, err := c.Meta.RefreshMap(ctx)
	if err != nil {
		return err
	}
	pool, slot, err := m.Slot(l, x.Stripe)
	if err != nil {
		return err
	}
	ask := func(ctx context.Context, id rfs.TargetID, op wire.Op, hdr, page []byte) ([]byte, []byte, error) {
		buf, err := c.Arena.Get(ctx, 64<<10)
		if err != nil {
			return nil, nil, err
		}
		defer buf.Release()
		conn, err := lines.Conn(ctx, m.NodeOf(id).Addr)
		if err != nil {
			return nil, nil, err
		}
		rep, err := conn.Call(ctx, op, hdr, nil, buf)
		if err == nil && rep.Status != wire.StatusOK {
			err = &transport.StatusError{Op: op, Status: rep.Status}
		}
		return rep.Header, append(page, buf.Bytes()[:rep.Pushed]...), err
	}
	for {
		h, err := server.AskStripe(ctx, ask, m, pool, slot, x)
		if err != nil {
			return err
		}
		folded := true
		for _, vs := range h.Held {
			folded = folded && len(vs) == 1 && vs[0].Fold && vs[0].State == wire.Complete
		}
		if folded {
			return nil
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// The leader of a slot folds old bytes and another client's write above a truncation together before any target has
// heard of the truncation. The old bytes do not come back, whichever client carries the truncation out.
func TestATruncationThatAFoldOvertook(t *testing.T) {
	synctest.Test(t, testATruncationThatAFoldOvertook)
}

func testATruncationThatAFoldOvertook(t *testing.T) {
	d := newCluster(t)
	const size = 4 * unit
	l := &lateTrims{goOn: make(chan struct{})}
	recorded, over := make(chan struct{}), make(chan error, 1)
	f := createFile(t, newClientWith(t, d, client.Config{Meta: &slowOpens{truncated: func() { close(recorded) }}, Transport: &tap{call: l.call}}), "/folded")
	writeAt(t, f, pattern(1, 2*size), 0)
	a, err := f.Attr(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	m := &slowOpens{}
	g := openFile(t, newClientWith(t, d, client.Config{Meta: m}), f.Inode())
	go func() { over <- f.Truncate(t.Context(), size) }()
	awaitBefore(t, recorded, over)
	m.committed = func() { // the bytes are written, and g hears of the truncation next. The leader folds a stripe that is idle.
		m.committed = nil
		err = awaitFold(t.Context(), d, a.Layout, stripe.Stripe{Inode: f.Inode(), Stripe: 1})
	}
	_, wrote := g.WriteAt(t.Context(), pattern(3, unit), size+100_000)
	close(l.goOn)
	if err := errors.Join(err, wrote, <-over); err != nil {
		t.Fatal(err)
	}
	want := append(append(pattern(1, size), make([]byte, 100_000)...), pattern(3, unit)...)
	compare(t, g, want, len(want))
	compare(t, f, want, len(want))
}
