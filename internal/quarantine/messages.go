package quarantine

import (
	"context"
	"encoding/json"

	"rfs"
	"rfs/transport/wire"
)

// The steps of a QUARANTINE request. All but StepList are about the stripe in the common part.
const (
	StepList    = iota // Request.Cursor -> Reply.Stripes, Reply.Cursor
	StepFloor          // -> Reply.Trimmed
	StepCopies         // -> Reply.Copies
	StepCheck          // to the slot's leader: Request.Keepers, Request.Trimmed -> Reply.Verdict
	StepRestore        // the same, but the leader also restores the stripe if it is Restorable
	StepSend           // the target sends Request.Part to the members of its position, as prepared
	StepDiscard        // the target forgets the stripe
)

// A Request has the arguments of a step.
type Request struct {
	Cursor  uint64         `json:",omitzero"`
	Keepers []rfs.TargetID `json:",omitzero"` // the targets that have the stripe in quarantine
	Trimmed rfs.Tag        `json:",omitzero"` // a truncation has dropped the versions below this tag
	Part    Part           `json:",omitzero"`
}

// A Reply has the results of a step.
type Reply struct {
	Stripes []Stripe `json:",omitzero"`
	Cursor  uint64   `json:",omitzero"`
	Trimmed rfs.Tag  `json:",omitzero"`
	Copies  []Copy   `json:",omitzero"`
	Verdict Verdict  `json:",omitzero"`
}

// An Ask sends a request to a target, and appends the payload of the answer to page.
type Ask = func(ctx context.Context, to rfs.TargetID, op wire.Op, hdr, page []byte) (reply, filled []byte, err error)

// Call sends a step to a target. Only StepCheck, StepRestore and StepSend need the slot's epoch.
func (x Stripe) Call(ctx context.Context, ask Ask, to rfs.TargetID, e rfs.Epoch, step uint8, r Request) (Reply, error) {
	var rep Reply
	key := rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe}
	hdr := wire.AppendCommon(nil, &wire.Common{Target: to, Key: key, Flags: step, Pool: x.Pool, Slot: x.Slot, Epoch: e})
	b, err := json.Marshal(r)
	if err == nil {
		_, b, err = ask(ctx, to, wire.OpQuarantine, append(hdr, b...), nil)
	}
	if err == nil {
		err = json.Unmarshal(b, &rep)
	}
	return rep, err
}
