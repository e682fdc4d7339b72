package state

import (
	"context"
	"fmt"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A pool gets a user in two ways. A command names it: SetLayout, CreateJob, or the making of a top. These refuse a
// closed pool. Or something inherits it within a group: a file or a pack from its directory, a version from its inode.
// That also holds for the unreported files of a delegated directory, which stays in the state until they are reported.
// So a group that has no user of a closed pool at one moment never gets one.
//
// The queue of removed inodes is no user, because targets delete by the inode's number alone.

// refuseClosed returns a refusal if a pool takes no new users.
func (c *cluster) refuseClosed(id rfs.PoolID) *metapb.Response {
	switch {
	case c.cmap.IsRemoved(id):
		return metapb.Refuse(wire.StatusInvalid, "pool %d has been removed: choose another (rfs mkdir -p --pool NAME DIR)", id)
	case id != 0 && id == c.cmap.Removals.Closed:
		return metapb.Refuse(wire.StatusInvalid, "pool %s is being removed: if `rfs pool rm %[1]s` was interrupted, run it again",
			c.cmap.Pool(id).Name)
	}
	return nil
}

// stepRemoval closes, opens or removes a pool.
func (s *Machine) stepRemoval(t *Tx, op *grouppb.PoolRemoval) *metapb.Response {
	var next *placement.Map
	var err error
	if id := rfs.PoolID(op.GetPool()); op.GetEpoch() == 0 {
		next, err = placement.ClosePool(s.cluster.cmap, id)
	} else {
		next, err = placement.RemovePool(s.cluster.cmap, id, rfs.Epoch(op.GetEpoch()))
	}
	if err != nil {
		return metapb.Refuse(metapb.StatusOf(err), "%v", err)
	}
	if next != s.cluster.cmap {
		s.changeMap(t, next)
	}
	return &metapb.Response{MapEpoch: uint32(next.Epoch)}
}

// PoolUser describes something that uses a pool, or returns "". It reads all inodes, as of one moment.
func (s groupView) PoolUser(ctx context.Context, id rfs.PoolID) (user string, err error) {
	v := s.View()
	defer v.Close()
	for _, kind := range [...]byte{kJob, kIntent, kInode, kVersion, kObject, kPack} {
		err = v.scan(keyOf(v.half, kind), nil, func(k, value []byte) (bool, error) {
			var err error
			if user, err = v.poolUser(id, kind, k, value); err != nil {
				return false, err
			}
			return user == "", ctx.Err()
		})
		if user != "" || err != nil {
			break
		}
	}
	return user, err
}

// poolUser describes one pair of the state if that uses a pool.
func (r reader) poolUser(id rfs.PoolID, kind byte, k, v []byte) (string, error) {
	switch kind {
	case kJob:
		x := new(metapb.Job)
		if err := decodeMessage(v, x); err != nil || x.GetPool() != uint32(id) {
			return "", err
		}
		return "the space of job " + x.GetLabel(), nil
	case kIntent:
		x := new(grouppb.Intent)
		if err := decodeMessage(v, x); err != nil || x.GetMake().GetParent().GetLayout().GetPool() != uint32(id) {
			return "", err
		}
		return "a directory that is being made", nil
	case kInode:
		n, err := decodeNode(inoAt(k), v)
		if err != nil || n.Layout.Pool != id || n.isStub() { // only its top follows a change of the pool
			return "", err
		}
		return r.describeUser(n)
	case kVersion:
		subject, _ := splitVersion(k)
		if subject[0] != kInode || v[0] == 0 {
			return "", nil
		}
		if n, err := decodeNode(inoAt(subject[1:]), v[1:]); err != nil || n.Layout.Pool != id || n.isStub() {
			return "", err
		}
		return fmt.Sprintf("a snapshot of the directory with inode %d", uint64(inoAt(k))), nil
	case kObject:
		if x, err := decodeObject(v); err != nil || x.layout.Pool != id {
			return "", err
		}
		return "the data of a clone or a snapshot", nil
	default:
		if x, err := decodePack(v); err != nil || x.layout.Pool != id {
			return "", err
		}
		return "a pack of small files that is kept for a backup (see `rfs meta backup --days`)", nil
	}
}

func (r reader) describeUser(n *Inode) (string, error) {
	what := "file"
	if n.IsDir() {
		what = "directory"
	}
	if n.Nlink == 0 {
		return fmt.Sprintf("a removed %s that is in a trash, in the stock or still open (inode %d)", what, uint64(n.Inode)), nil
	}
	_, name, err := r.nameOf(n)
	if len(name) > 0 && !n.isTop() {
		what = fmt.Sprintf("%s %q", what, name)
	}
	return fmt.Sprintf("the %s with inode %d", what, uint64(n.Inode)), err
}
