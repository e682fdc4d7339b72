package peer

import (
	"context"
	"slices"

	"rfs"
	"rfs/chunkstore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// An incoming target has no change set, but in a slot with too few readable members it may be the only one that knows
// of a change. That is either a version, which it stores, or a TRIM, whose floor it remembers. So its stripes and the
// stripes under its floors stand in for its set. Slots get such targets whenever a rack loses power.

// AddIncoming adds the stripes that incoming targets know to have changed, unless k readable members make that
// unnecessary. own is the store of the syncing member.
func (c *Changes) AddIncoming(ctx context.Context, ask Ask, own *chunkstore.Store) error {
	for i := range c.sets {
		if c.isMember(i) || c.enoughReadable() {
			continue
		}
		to := c.slot.Common(c.targets[i], stripe.Stripe{}, c.view.Members[i].Pos)
		if err := c.addStored(ctx, ask, to); err != nil {
			return err
		}
		if err := c.addTrimmed(ctx, ask, to, own); err != nil {
			return err
		}
	}
	return nil
}

func (c *Changes) addStored(ctx context.Context, ask Ask, to wire.Common) error {
	l := lister{ask: ask, more: true, req: wire.List{Common: to, Max: listMax}}
	for {
		if err := l.next(ctx); err != nil || l.stored == nil {
			return err
		}
		c.incoming = append(c.incoming, StripeOf(l.key))
	}
}

// addTrimmed adds the stripes of which own has a version below a floor of the target.
func (c *Changes) addTrimmed(ctx context.Context, ask Ask, to wire.Common, own *chunkstore.Store) error {
	return eachFloor(ctx, ask, to, func(f chunkstore.Floor) error {
		for sh, err := range own.ScanInode(to.Pool, to.Slot, rfs.ShardKey{Inode: f.Inode, Stripe: f.Stripe}) {
			if err != nil {
				return err
			}
			if slices.ContainsFunc(sh.Versions, func(v chunkstore.Version) bool { return v.Tag.Less(f.Tag) }) {
				c.incoming = append(c.incoming, StripeOf(sh.Key))
			}
		}
		return nil
	})
}
