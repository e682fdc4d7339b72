package server

import (
	"fmt"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// permitted reports whether the peer's key allows the request. If not, it also sends the refusal.
func (q *request) permitted() bool {
	role := q.Peer().Role
	err := attr.PermitData(role, q.op, &q.c)
	if err == nil && !role.IsMember() && q.op == wire.OpPrepare && q.c.Flags&wire.FlagRepair != 0 {
		err = q.repairsStored()
	}
	if err != nil {
		q.fail(wire.StatusPermission, err)
	}
	return err == nil
}

// repairsStored returns an error if the repair would add a version that the target does not store. Repairs are exempt
// from the checks of floors and tags, so only a member key may add a version that way. A repair of a stored version
// is harmless: if the stored bytes are corrupt, the target repairs them itself.
func (q *request) repairsStored() error {
	p, _, _, err := wire.DecodePrepare(q.Header())
	if err != nil {
		return err
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	verdict, _, err := q.t.admitTag(w, &p)
	if err == nil && verdict == stripe.Accept {
		err = fmt.Errorf("repair of version %v, which the target does not hold: %w: that takes a %s key", p.Tag, rfs.ErrPermission, rfs.KeyMember)
	}
	return err
}
