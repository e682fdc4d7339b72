package transfer

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"

	"rfs"
	"rfs/raftmeta/attr"
)

// volumes are the two ends of a copy.
type volumes struct {
	from, to volume
	owners   bool // copies belong to the owners of their sources
	// dropped is called for an extended attribute that the destination does not take. If it is nil, that is an error.
	dropped func(name, key string)
}

// copyAttrs gives a name the owner, the extended attributes, the mode and the times of a source, in the order and with the limits of a Staging.
func (v *volumes) copyAttrs(ctx context.Context, source string, want *facts, name string, atime bool) error {
	have, err := v.to.lstat(ctx, name)
	if err != nil {
		return err
	}
	uid, gid := have.uid, want.gid
	if v.owners {
		uid = want.uid
	}
	if uid != have.uid || gid != have.gid {
		if err := v.to.setattr(ctx, name, attr.SetAttr{UID: &uid, GID: &gid}); errors.Is(err, syscall.EPERM) && !v.owners { // the user is not in that group
			gid = have.gid
		} else if err != nil {
			return err
		}
	}
	set := attr.SetAttr{Mode: new(want.mode &^ attr.TypeMask), Mtime: &want.mtime}
	if err := v.copyXattrs(ctx, source, want, name, set.Mode); err != nil {
		return err
	}
	if !want.isDir() && uid != want.uid {
		*set.Mode &^= syscall.S_ISUID
	}
	if !want.isDir() && gid != want.gid {
		*set.Mode &^= syscall.S_ISGID
	}
	if want.kind() == attr.TypeLink {
		set.Mode = nil
	}
	if atime {
		set.Atime = &want.atime
	}
	return v.to.setattr(ctx, name, set)
}

// copyXattrs narrows the mode for the copy if its ACL is dropped.
func (v *volumes) copyXattrs(ctx context.Context, source string, of *facts, name string, mode *uint32) error {
	changes, err := v.xattrChanges(ctx, source, name, of)
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		if err != nil {
			break
		}
		if err = v.to.setXattr(ctx, name, key, changes[key]); v.dropped == nil || !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, rfs.ErrUnsupported) {
			continue
		}
		if err = nil; key == accessACL {
			*mode &^= 0o070 &^ (groupPermissions(changes[key]) << 3)
		}
		v.dropped(source, key)
	}
	return err
}

// xattrChanges returns the extended attributes in which a name differs from its source. Those to remove are nil.
func (v *volumes) xattrChanges(ctx context.Context, source, name string, of *facts) (map[string][]byte, error) {
	if of.kind() == attr.TypeLink {
		return nil, nil
	}
	want, err := v.from.xattrs(ctx, source)
	if err != nil {
		return nil, err
	}
	have, err := v.to.xattrs(ctx, name)
	changes := map[string][]byte{}
	for key := range have {
		changes[key] = nil
	}
	for key, value := range want {
		if old, has := have[key]; has && bytes.Equal(old, value) {
			delete(changes, key)
		} else {
			changes[key] = append([]byte{}, value...)
		}
	}
	return changes, err
}
