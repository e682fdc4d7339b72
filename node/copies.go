package node

import (
	"errors"
	"fmt"
	"slices"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/tenure"
	"rfs/internal/vfs"
)

// The metadata service tells a target from its copies (package tenure). It cannot do that within one daemon, where two
// directories may have the same name, and where requests find their bay by the target's id alone.

// checkUnique refuses the bay's directory if another bay had the same target first, and still has it.
func (b *bay) checkUnique(disk vfs.FS) error {
	id := b.targetOn(disk)
	if id.IsZero() {
		return nil
	}
	err := b.checkOthers(disk, id) // before the bay shows the id, which would turn the original away
	if err == nil {
		b.id.Store(&id)
		err = b.checkOthers(disk, id) // of two new bays, at least one sees the other
	}
	if err != nil {
		b.id.Store(nil)
	}
	return err
}

func (b *bay) checkOthers(disk vfs.FS, id rfs.TargetID) error {
	for _, other := range b.d.bays {
		has := other.id.Load()
		if other != b && has != nil && *has == id && (other.serves(id) || other.targetOn(disk) == id) {
			return fmt.Errorf("%s has target %v too, so one of the two is a copy: "+
				"take it out of rfsd.toml, and restart rfsd", other.cfg.Dir, id)
		}
	}
	return nil
}

// targetOn returns the target that is in the bay's directory now, or zero.
func (b *bay) targetOn(disk vfs.FS) (none rfs.TargetID) {
	id, err := chunkstore.ReadIdentity(disk, b.cfg.Dir)
	if err != nil || id.Cluster != b.d.identity.ID {
		return none // opening the target reports why
	}
	return id.Target
}

func (b *bay) serves(id rfs.TargetID) bool {
	x := b.current.Load()
	return x != nil && x.id == id
}

// movedOn reports whether a target that the bay has had is now in another bay of the daemon.
func (b *bay) movedOn(id rfs.TargetID) bool {
	return slices.ContainsFunc(b.d.bays, func(other *bay) bool { return other != b && other.serves(id) })
}

// proof says where a report of a failure comes from. The service ignores the report if the target is elsewhere.
func (b *bay) proof() string {
	return tenure.Encode(tenure.Proof{Place: tenure.Place{Node: b.d.node.ID, Addr: b.d.node.Addr, Name: b.name}})
}

// refusal returns why the metadata service gives the target no tenure, or nil.
func (x *served) refusal() error {
	if err := x.server.Barred(); errors.Is(err, tenure.ErrRefused) {
		return err
	}
	return nil
}
