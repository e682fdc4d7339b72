package server

import (
	"context"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// An Ask sends a request with the header hdr to a target. It returns the header of the reply, and appends its payload
// to page.
type Ask = peer.Ask

// An Inventory lists the stripes of a slot for an outside program such as fsck. Its fields View and Targets describe
// the slot's members. Its method Next returns the next stripe with the versions on each member, or nil versions at the
// end.
type Inventory = peer.Inventory

// OpenInventory returns an Inventory that starts at the given key's stripe. It fails if a live member does not answer.
func OpenInventory(ctx context.Context, ask Ask, m *placement.Map, pool *placement.Pool, sl *placement.Slot, from rfs.ShardKey) (*Inventory, error) {
	return peer.OpenInventory(ctx, ask, peer.Slot{Map: m, Pool: pool, Slot: sl}, from)
}

// A Holding lists the versions of one stripe on each live member of its slot.
type Holding struct {
	View    stripe.View
	Targets []rfs.TargetID // Targets[i] is the target of View.Members[i]
	Held    [][]stripe.Version
	Trimmed rfs.Tag // a TRIM has invalidated the versions below this tag
}

// AskStripe asks all live members of a slot for their versions of a stripe.
func AskStripe(ctx context.Context, ask Ask, m *placement.Map, pool *placement.Pool, sl *placement.Slot, x stripe.Stripe) (*Holding, error) {
	h := new(Holding)
	slot := peer.Slot{Map: m, Pool: pool, Slot: sl}
	h.View, h.Targets = slot.View()
	h.Held = make([][]stripe.Version, len(h.Targets))
	replies := make([]wire.QueryReply, len(h.Targets))
	err := parallel.For(len(h.Targets), len(h.Targets), func(i int) error {
		q := wire.TagRequest{Common: slot.Common(h.Targets[i], x, h.View.Members[i].Pos)}
		head, page, err := ask(ctx, q.Target, wire.OpQuery, wire.AppendTagRequest(nil, &q), nil)
		if err != nil {
			return err
		}
		replies[i], h.Held[i], err = peer.DecodeQuery(head, page)
		return err
	})
	for _, r := range replies {
		h.Trimmed, h.View.Copied = peer.MaxTag(h.Trimmed, r.Trimmed), peer.MaxTag(h.View.Copied, r.Copied)
	}
	return h, err
}

// Decide returns the plan that would settle all versions of the stripe.
func (h *Holding) Decide() stripe.Plan {
	return stripe.Decide(&h.View, peer.HighestTag(h.Held, true), h.Trimmed, h.Held)
}
