package access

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

// Pair are the two ends of a copy.
type Pair struct {
	Src, Dst Volume
	Owners   bool // copies belong to the owners of their sources
	// OnDrop is called for an extended attribute that the destination does not take. If it is nil, that is an error.
	OnDrop func(name, key string)
}

// CopyAttrs gives a name the owner, the extended attributes, the mode and the times of a source, in the order and with the limits of a Staging.
func (v *Pair) CopyAttrs(ctx context.Context, source string, want *Facts, name string, atime bool) error {
	have, err := v.Dst.Lstat(ctx, name)
	if err != nil {
		return err
	}
	uid, gid := have.UID, want.GID
	if v.Owners {
		uid = want.UID
	}
	if uid != have.UID || gid != have.GID {
		if err := v.Dst.Setattr(ctx, name, attr.SetAttr{UID: &uid, GID: &gid}); errors.Is(err, syscall.EPERM) && !v.Owners { // the user is not in that group
			gid = have.GID
		} else if err != nil {
			return err
		}
	}
	set := attr.SetAttr{Mode: new(want.Mode &^ attr.TypeMask), Mtime: &want.Mtime}
	if err := v.copyXattrs(ctx, source, want, name, set.Mode); err != nil {
		return err
	}
	if !want.IsDir() && uid != want.UID {
		*set.Mode &^= syscall.S_ISUID
	}
	if !want.IsDir() && gid != want.GID {
		*set.Mode &^= syscall.S_ISGID
	}
	if want.Kind() == attr.TypeLink {
		set.Mode = nil
	}
	if atime {
		set.Atime = &want.Atime
	}
	return v.Dst.Setattr(ctx, name, set)
}

// copyXattrs narrows the mode for the copy if its ACL is dropped.
func (v *Pair) copyXattrs(ctx context.Context, source string, of *Facts, name string, mode *uint32) error {
	changes, err := v.XattrChanges(ctx, source, name, of)
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		if err != nil {
			break
		}
		if err = v.Dst.SetXattr(ctx, name, key, changes[key]); v.OnDrop == nil || !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, rfs.ErrUnsupported) {
			continue
		}
		if err = nil; key == AccessACL {
			*mode &^= 0o070 &^ (GroupPermissions(changes[key]) << 3)
		}
		v.OnDrop(source, key)
	}
	return err
}

// XattrChanges returns the extended attributes in which a name differs from its source. Those to remove are nil.
func (v *Pair) XattrChanges(ctx context.Context, source, name string, of *Facts) (map[string][]byte, error) {
	if of.Kind() == attr.TypeLink {
		return nil, nil
	}
	want, err := v.Src.Xattrs(ctx, source)
	if err != nil {
		return nil, err
	}
	have, err := v.Dst.Xattrs(ctx, name)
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
