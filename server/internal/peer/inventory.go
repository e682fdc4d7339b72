package peer

import (
	"context"
	"slices"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// ListBytes is the size of the buffer for one LIST reply.
const ListBytes = 128 << 10

// listMax is so high that only the buffer limits a reply.
const listMax = 1 << 20

// namedStripes is how many stripes one request asks for by name. They must fit its header.
const namedStripes = 512

// An Ask sends a request with the header hdr to a target. It returns the header of the reply, and appends its payload
// to page.
type Ask func(ctx context.Context, target rfs.TargetID, op wire.Op, hdr, page []byte) (reply, filled []byte, err error)

// AskBy returns an Ask that calls the targets of m through the server h.
func AskBy(h *chore.Host, m *placement.Map) Ask {
	return func(ctx context.Context, target rfs.TargetID, op wire.Op, hdr, page []byte) (reply, filled []byte, err error) {
		err = h.CallForList(ctx, m, target, op, hdr, ListBytes, func(header, list []byte) error {
			reply, page = header, append(page, list...)
			return nil
		})
		return reply, page, err
	}
}

// An Inventory lists the stripes of a slot, with the versions that each member stores.
// The members are asked at slightly different moments.
type Inventory struct {
	View    stripe.View
	Targets []rfs.TargetID // Targets[i] is the target of View.Members[i]

	lists []*lister
}

// OpenInventory fetches the first page of each live member's list, starting at the given key's stripe. When it
// succeeds, all these members know the slot's epoch.
func OpenInventory(ctx context.Context, ask Ask, sl Slot, from rfs.ShardKey) (*Inventory, error) {
	return openInventory(ctx, sl, from, lister{ask: ask, more: true})
}

// openInventory gives each live member a copy of the lister.
func openInventory(ctx context.Context, sl Slot, from rfs.ShardKey, l lister) (*Inventory, error) {
	v, ids := sl.View()
	lists := make([]*lister, len(ids))
	return &Inventory{v, ids, lists}, parallel.For(len(ids), len(ids), func(i int) error {
		lists[i] = new(l)
		lists[i].req = wire.List{Max: listMax, Common: sl.Common(ids[i], StripeOf(from), v.Members[i].Pos)}
		return lists[i].next(ctx)
	})
}

// Next returns the lowest stripe left on the lists, with the versions of each member, and moves
// the lists past it. stored is nil at the end.
func (in *Inventory) Next(ctx context.Context) (x stripe.Stripe, stored [][]stripe.Version, err error) {
	var low *lister
	for _, l := range in.lists {
		if l.stored != nil && (low == nil || l.key.Compare(low.key) < 0) {
			low = l
		}
	}
	if low == nil {
		return x, nil, nil
	}
	x, stored = StripeOf(low.key), make([][]stripe.Version, len(in.lists))
	for i, l := range in.lists {
		if l.stored != nil && StripeOf(l.key) == x {
			stored[i] = l.stored
			if err := l.next(ctx); err != nil {
				return x, nil, err
			}
		}
	}
	return x, stored, nil
}

// A lister pages through the shards that one member stores for a slot.
type lister struct {
	ask    Ask
	req    wire.List
	only   []stripe.Stripe // the stripes that are still to be fetched; nil: all that the member stores
	more   bool
	key    rfs.ShardKey
	stored []stripe.Version // the versions of key, or nil at the end of the list
	page   []byte
	left   uint32
}

// next moves to the member's next stripe.
func (l *lister) next(ctx context.Context) (err error) {
	for l.left == 0 {
		if !l.more {
			l.stored = nil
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
	l.stored, l.page, err = decodeVersions(l.page, n)
	return err
}

func (l *lister) fetch(ctx context.Context) error {
	op, hdr, named := wire.OpList, wire.AppendList(nil, &l.req), min(len(l.only), namedStripes)
	if named > 0 {
		l.req.Flags = StepVersions
		op, hdr = wire.OpChanges, AppendStripes(wire.AppendCommon(nil, &l.req.Common), l.only[:named]...)
	}
	head, page, err := l.ask(ctx, l.req.Target, op, hdr, l.page[:0])
	if err != nil {
		return err
	}
	r, err := wire.DecodeListReply(head)
	if err != nil {
		return err
	}
	l.page, l.left = page, r.Count
	l.more, l.req.Key.Inode, l.req.Key.Stripe = r.More, r.NextInode, r.NextStripe
	if named > 0 {
		if r.More {
			named, _ = slices.BinarySearchFunc(l.only, StripeOf(l.req.Key), compareStripes)
		}
		l.only = l.only[named:]
		l.more = len(l.only) > 0
	}
	return nil
}
