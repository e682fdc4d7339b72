package server

import (
	"context"
	"errors"
	"sync"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// listRoom is the memory lent for a page of LIST, in bytes.
const listRoom = 128 << 10

// An Ask sends a request with the header hdr to a target. It returns the header of the reply, and appends its payload to page.
type Ask func(ctx context.Context, target rfs.TargetID, op wire.Op, hdr, page []byte) (reply, filled []byte, err error)

// A lister reads the list of shards that a member holds of a slot, page by page.
type lister struct {
	ask    Ask
	req    wire.List
	more   bool
	key    rfs.ShardKey
	held   []stripe.Version // versions of key; nil: the list has ended
	page   []byte
	left   uint32
	target rfs.TargetID
}

// openLists gets the first page of all members. After that all members are at the slot's epoch.
func (s *Server) openLists(ctx context.Context, m *placement.Map, pool *placement.Pool, sl *placement.Slot, v *stripe.View, ids []rfs.TargetID) ([]*lister, error) {
	return openLists(ctx, s.ask(m), pool, sl, v, ids, rfs.ShardKey{})
}

// openLists gets the first page of all members, from the stripe of a key on.
func openLists(ctx context.Context, ask Ask, pool *placement.Pool, sl *placement.Slot, v *stripe.View, ids []rfs.TargetID, from rfs.ShardKey) ([]*lister, error) {
	lists := make([]*lister, len(ids))
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		l := &lister{ask: ask, more: true, target: id}
		l.req = wire.List{Max: 1 << 20, Common: wire.Common{Target: id, Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Key: from}}
		l.req.Key.Shard = v.Members[i].Pos
		lists[i] = l
		wg.Go(func() { errs[i] = l.next(ctx) })
	}
	wg.Wait()
	return lists, errors.Join(errs...)
}

// next moves to the member's next stripe.
func (l *lister) next(ctx context.Context) (err error) {
	for l.left == 0 {
		if !l.more {
			l.held = nil
			return nil
		}
		if err := l.fetch(ctx); err != nil {
			return err
		}
	}
	l.left--
	var n int
	if l.key, n, l.page, err = wire.DecodeListed(l.page); err != nil {
		return err
	}
	l.held, l.page, err = decodeVersions(l.page, n)
	return err
}

func (l *lister) fetch(ctx context.Context) error {
	head, page, err := l.ask(ctx, l.target, wire.OpList, wire.AppendList(nil, &l.req), l.page[:0])
	if err != nil {
		return err
	}
	r, err := wire.DecodeListReply(head)
	if err != nil {
		return err
	}
	l.page, l.left = page, r.Count
	l.more, l.req.Key.Inode, l.req.Key.Stripe = r.More, r.NextInode, r.NextStripe
	return nil
}

// ask returns an Ask for the targets of a map.
func (s *Server) ask(m *placement.Map) Ask {
	return func(ctx context.Context, target rfs.TargetID, op wire.Op, hdr, page []byte) (reply, filled []byte, err error) {
		err = s.callForList(ctx, m, target, op, hdr, listRoom, func(header, list []byte) error {
			reply, page = header, append(page, list...)
			return nil
		})
		return reply, page, err
	}
}

// nextStripe returns the lowest stripe left on the lists, with the versions of each member, and moves
// the lists past it. held is nil at the end.
func nextStripe(ctx context.Context, lists []*lister) (x stripe.Stripe, held [][]stripe.Version, err error) {
	low := rfs.ShardKey{}
	for _, l := range lists {
		if l.held != nil && (held == nil || (rfs.ShardKey{Inode: l.key.Inode, Stripe: l.key.Stripe}).Compare(low) < 0) {
			low = rfs.ShardKey{Inode: l.key.Inode, Stripe: l.key.Stripe}
			held = make([][]stripe.Version, len(lists))
		}
	}
	if held == nil {
		return x, nil, nil
	}
	x = stripeOf(low)
	for i, l := range lists {
		if l.held != nil && stripeOf(l.key) == x {
			held[i] = l.held
			if err := l.next(ctx); err != nil {
				return x, nil, err
			}
		}
	}
	return x, held, nil
}
