package stripeio

import (
	"context"
	"slices"
	"time"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/work"
	"rfs/internal/longlist"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// listBytes is the initial memory for the answer to a LIST, in bytes.
const listBytes = 256 << 10

// listMember asks a member of a slot to list versions, starting at stripe. The parameter most limits the number of
// stripes. The page is valid until use returns.
func (o *Object) listMember(ctx context.Context, slot *placement.Slot, pos int, stripe, most uint32, use func(r wire.ListReply, page []byte) error) error {
	ctx, cancel := context.WithTimeout(ctx, o.ts.cfg.CallTimeout)
	defer cancel()
	t, mem := slot.Members[pos], &o.ts.cfg.Memory
	req := wire.List{Max: most, Common: o.common(slot, stripe, uint8(pos))}
	return longlist.Fetch(listBytes, func(size int) (rep transport.Reply, err error) {
		share := stripebuf.ClassSize(uint32(size))
		if err := work.Acquire(ctx, mem.ReadShare, share); err != nil {
			return rep, err
		}
		defer mem.ReadShare.Release(share)
		buf, err := mem.Read.Get(ctx, size)
		if err != nil {
			return rep, err
		}
		defer buf.Release()
		if rep, err = o.ts.ask(ctx, t, wire.OpList, wire.AppendList(nil, &req), buf); err != nil {
			return rep, err
		}
		if rep.Status != wire.StatusOK {
			return rep, statusError(t, wire.OpList, rep)
		}
		r, err := wire.DecodeListReply(rep.Header)
		if err != nil {
			return rep, err
		}
		return rep, use(r, buf.Bytes()[:rep.Pushed])
	})
}

// versionTries limits how often Versions asks. A target may fail for good while the other members can still be read.
const versionTries = 3

// Versions returns the versions of a stripe as a parity target lists them. A parity target takes part in every write,
// and tags are unique, so an equal list means equal bytes. ok is false if no parity target answers, or a version is
// not known to be complete.
//
// The caller must then read the stripe, which costs a busy target far more than another LIST. So Versions asks again
// after a timeout, a broken link or a refusal.
func (o *Object) Versions(ctx context.Context, stripe uint32) (all []byte, ok bool) {
	back := retryPause
	for try := 1; ; try++ {
		news, began := o.ts.nextMap(), time.Now()
		if all, ok = o.completeVersions(ctx, stripe); ok {
			return all, true
		}
		if try == versionTries || !o.hasLiveParity(stripe, began) || o.ts.awaitMap(ctx, back.Next(), news) != nil {
			return nil, false
		}
	}
}

// hasLiveParity reports whether a stripe has a readable parity target that has not fallen silent since began.
func (o *Object) hasLiveParity(stripe uint32, began time.Time) bool {
	m := o.ts.Map()
	_, slot, err := m.Slot(o.Layout, stripe)
	for pos := int(o.Layout.K); err == nil && pos < len(slot.Members); pos++ {
		if m.Readable(slot, pos) && o.ts.silence(slot.Members[pos], began) < o.ts.cfg.CallTimeout {
			return true
		}
	}
	return false
}

// completeVersions is one attempt of Versions.
func (o *Object) completeVersions(ctx context.Context, stripe uint32) (all []byte, ok bool) {
	all, doubt, ok := o.versions(ctx, stripe)
	if ok && doubt != (rfs.Tag{}) { // COMMITs can get lost on a busy link
		if _, err := o.askLeader(ctx, wire.OpResolve, stripe, doubt); err == nil {
			all, doubt, ok = o.versions(ctx, stripe)
		}
	}
	return all, ok && doubt == rfs.Tag{}
}

// versions asks the parity targets until one answers. doubt is the highest tag that is not known to be complete, or
// zero.
func (o *Object) versions(ctx context.Context, stripe uint32) (all []byte, doubt rfs.Tag, ok bool) {
	m := o.ts.Map()
	_, slot, err := m.Slot(o.Layout, stripe)
	for pos := int(o.Layout.K); err == nil && pos < len(slot.Members); pos++ {
		if m.Readable(slot, pos) && o.listMember(ctx, slot, pos, stripe, 1, func(r wire.ListReply, page []byte) (err error) {
			ok = r.Count > 0 || !r.More
			all, doubt, err = o.versionsIn(r, page, stripe)
			return err
		}) == nil {
			return all, doubt, ok
		}
	}
	return nil, rfs.Tag{}, false
}

// versionsIn extracts the results of versions from the answer to a LIST that starts at the stripe.
func (o *Object) versionsIn(r wire.ListReply, page []byte, stripe uint32) (all []byte, doubt rfs.Tag, err error) {
	if r.Count == 0 {
		return nil, doubt, nil
	}
	key, n, rest, err := wire.DecodeListed(page)
	if err != nil || key.Inode != o.ID || key.Stripe != stripe { // a hole
		return nil, doubt, err
	}
	all = rest
	for range n {
		var v wire.Version
		if v, rest, err = wire.DecodeVersion(rest); err != nil {
			return nil, doubt, err
		} else if v.State != wire.Complete && doubt.Less(v.Tag) {
			doubt = v.Tag
		}
	}
	return slices.Clone(all[:len(all)-len(rest)]), doubt, nil
}
