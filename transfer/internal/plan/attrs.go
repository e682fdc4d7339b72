package plan

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"syscall"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// Keep says which attributes of the source a copy preserves. It always preserves the permissions, the mtime, the ACLs
// and the extended attributes.
type Keep struct {
	// Owners preserves the owner and the group. Without it, the group is preserved if the user is a member.
	Owners bool
	// OnlyPermissions leaves out the group, the set-ID bits and the sticky bit.
	OnlyPermissions bool
	// Group, if not nil, is the group of all copies.
	Group *uint32
	// Atime preserves access times, and HardLinks preserves hard links. Specials copies pipes, sockets and devices.
	Atime, HardLinks, Specials bool
	// StripsACLs removes the ACLs that the source lacks, and StripsXattrs does the same for other extended attributes.
	// Otherwise a copy keeps those that it already has or inherits in the destination, as with rsync -a.
	StripsACLs, StripsXattrs bool
	// Ignored lists the extended attributes that the command manages itself.
	Ignored []string
	// Exact makes a name fail if the destination does not support its type or one of its attributes.
	Exact bool
	// Dropped is called once for each attribute that the destination does not support, with the first step that has
	// it.
	Dropped func(s *Step, attribute string)
	// Refused is called when an attribute cannot be set for any other reason, and the copy continues without it. If
	// Refused is nil, the name fails.
	Refused func(s *Step, attribute string, err error)
}

// Update copies the source's attributes to an existing name in the destination.
func (p *Plan) Update(ctx context.Context, s *Step) error {
	if !p.Guarded || s.Makes() && s.Want.IsDir() {
		return p.SetAttrs(ctx, s, &s.Want, s.Dst())
	}
	have, err := s.To.Lstat(ctx, s.Dst())
	if err != nil || have.Kind() != s.Want.Kind() {
		return cmp.Or(err, ErrChanged)
	}
	return s.To.Setattr(ctx, s.Dst(), attr.SetAttr{Mode: new(have.Mode&0o7000 | s.Want.Mode&0o777)})
}

// SetAttrs gives a name of the destination the owner, the extended attributes, the mode and the times of a step's
// source, in that order: a new owner clears capabilities and set-ID bits, and an ACL changes the mode. It changes only
// what differs.
func (p *Plan) SetAttrs(ctx context.Context, s *Step, want *access.Facts, name string) error {
	have, err := s.To.Lstat(ctx, name)
	if err != nil || have.Kind() != want.Kind() {
		return cmp.Or(err, ErrChanged)
	}
	uid, gid, err := p.setOwner(ctx, s, want, &have, name)
	if err != nil {
		return err
	}
	mode := p.modeFor(s, want, &have, uid, gid)
	changes, err := p.xattrChanges(ctx, s, want, &have, name)
	if err == nil && len(changes) > 0 {
		mode, err = p.setXattrs(ctx, s, name, changes, mode)
	}
	if err != nil {
		return err
	}
	var set attr.SetAttr
	if want.Kind() != attr.TypeLink && (mode != have.Mode&^attr.TypeMask || len(changes) > 0 || uid != have.UID || gid != have.GID) {
		set.Mode = &mode
	}
	if p.Atime {
		set.Atime = &want.Atime
	}
	// Always set the times of a part file, because the mtime of its last write may not have arrived yet.
	if p.Atime || have.Mtime != want.Mtime || name != s.Dst() {
		set.Mtime = &want.Mtime
	}
	if set.Mode == nil && set.Mtime == nil {
		return nil
	}
	return s.To.Setattr(ctx, name, set)
}

// setOwner sets the owner and the group as far as this process is allowed to, and returns the resulting ids.
func (p *Plan) setOwner(ctx context.Context, s *Step, want, have *access.Facts, name string) (uid, gid uint32, err error) {
	uid, gid = have.UID, *cmp.Or(p.Group, &want.GID)
	if p.Owners {
		uid = want.UID
	} else if p.OnlyPermissions {
		gid = have.GID
	}
	if uid == have.UID && gid == have.GID {
		return uid, gid, nil
	}
	err = s.To.Setattr(ctx, name, attr.SetAttr{UID: &uid, GID: &gid})
	if !p.Owners && (errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL) || isUnsupported(err)) {
		return uid, have.GID, nil // the user is not in that group, or the file system does not know it
	}
	return uid, gid, err
}

// modeFor returns the mode of a copy. A file loses its set-user-ID or set-group-ID bit if the copy has a different
// owner or group.
func (p *Plan) modeFor(s *Step, want, have *access.Facts, uid, gid uint32) uint32 {
	mode := want.Mode &^ attr.TypeMask
	switch {
	case p.OnlyPermissions && want.IsDir():
		return mode&0o777 | have.Mode&syscall.S_ISGID
	case p.OnlyPermissions:
		return mode & 0o777
	case p.Group != nil && s.Dst() == ".": // the top directory keeps its set-group-ID bit
		return mode | syscall.S_ISGID
	case want.IsDir():
		return mode
	}
	if uid != want.UID {
		mode &^= syscall.S_ISUID
	}
	if gid != want.GID {
		mode &^= syscall.S_ISGID
	}
	return mode
}

// CompareAttrs returns the action for a name that has the content and the mtime of its source.
func (p *Plan) CompareAttrs(ctx context.Context, s *Step) (action string, _ error) {
	if s.Want.Mode != s.Have.Mode || s.Want.GID != s.Have.GID || s.Want.UID != s.Have.UID && p.Owners {
		return Attributes, nil
	}
	return p.CompareXattrs(ctx, s)
}

// CompareXattrs returns the action for a name that can differ from its source only in extended attributes and ACLs.
func (p *Plan) CompareXattrs(ctx context.Context, s *Step) (action string, _ error) {
	changes, err := p.xattrChanges(ctx, s, &s.Want, &s.Have, s.Dst())
	if len(changes) > 0 {
		action = Attributes
	}
	return action, err
}

// xattrChanges returns the extended attributes to set on a name. Those to remove are nil.
func (p *Plan) xattrChanges(ctx context.Context, s *Step, want, have *access.Facts, name string) (map[string][]byte, error) {
	if s.From.Volume == nil {
		return nil, nil
	}
	wanted, err := s.From.xattrs(ctx, s.Src(), want)
	if err != nil {
		return nil, Unreadable(err)
	}
	var had map[string][]byte // fetched only if needed, because it may cost a request for each file
	if len(wanted) > 0 && name == s.Dst() || p.StripsXattrs || !have.Plain && p.strips(ctx, s, access.AccessACL) {
		had, err = s.To.xattrs(ctx, name, have)
	}
	changes := map[string][]byte{}
	for key := range had {
		if _, is := wanted[key]; !is && p.strips(ctx, s, key) {
			changes[key] = nil
		}
	}
	for key, value := range wanted {
		if old, has := had[key]; !has || !bytes.Equal(old, value) {
			changes[key] = append([]byte{}, value...)
		}
	}
	for _, key := range p.Ignored {
		delete(changes, key)
	}
	return changes, err
}

func (d *Dir) xattrs(ctx context.Context, name string, of *access.Facts) (map[string][]byte, error) {
	if d.Volume == nil || of.Plain || of.Kind() == attr.TypeLink {
		return nil, nil
	}
	return d.Xattrs(ctx, name)
}

// strips reports whether to remove an attribute that the copy has and its source lacks. A new file always loses an
// ACL that it has inherited from a copied default ACL, because its source does not have that ACL and may be private.
func (p *Plan) strips(ctx context.Context, s *Step, key string) bool {
	if key != access.AccessACL && key != access.DefaultACL {
		return p.StripsXattrs
	} else if p.StripsACLs || !s.Makes() || s.Parent == nil {
		return p.StripsACLs
	}
	has, known := p.defaults.Load(s.Parent)
	if !known {
		above, err := s.From.xattrs(ctx, s.Parent.Src(), &s.Parent.Want)
		has = err != nil || above[access.DefaultACL] != nil
		p.defaults.Store(s.Parent, has)
	}
	return has.(bool)
}

// setXattrs applies the changes, and returns the mode that the copy should get. The mode is restricted if the ACL
// could not be set.
func (p *Plan) setXattrs(ctx context.Context, s *Step, name string, changes map[string][]byte, mode uint32) (uint32, error) {
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		switch err := s.To.SetXattr(ctx, name, key, changes[key]); {
		case err == nil:
			continue
		case isUnsupported(err) && !p.Exact:
			if _, said := p.dropped.LoadOrStore(key, true); !said && p.Dropped != nil {
				p.Dropped(s, key)
			}
		case p.Refused != nil && (name != s.Dst() || !s.Carries()) && !IsLost(err) && ctx.Err() == nil:
			// An existing copy of a regular file gets the error instead, so that the file is copied again.
			p.Refused(s, key, err)
		default:
			return mode, err
		}
		if key == access.AccessACL {
			mode = withoutACL(mode, changes[key])
		}
	}
	return mode, nil
}

func isUnsupported(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, rfs.ErrUnsupported)
}

// ModeWithoutACL returns a safe mode for a copy of name that will not get the source's ACL.
func (d *Dir) ModeWithoutACL(ctx context.Context, name string, mode uint32) uint32 {
	all, err := d.xattrs(ctx, name, &access.Facts{Mode: mode})
	if err != nil {
		return mode &^ 0o077
	}
	return withoutACL(mode, all[access.AccessACL])
}

// withoutACL restricts a mode so that dropping the ACL gives nobody more access. There are two dangers: the mode's
// group bits show the ACL's mask, which may exceed the group's permissions, and a user or group in the ACL may have
// fewer permissions than "others". acl is a 4-byte version, followed by entries of a tag (2 bytes), permissions (2)
// and an ID (4).
func withoutACL(mode uint32, acl []byte) uint32 {
	const namedUser, ownGroup, namedGroup = 2, 4, 8
	mask := mode >> 3 & 7
	for i := 4; i+8 <= len(acl); i += 8 {
		switch denied := 7 &^ (uint32(acl[i+2]) & mask); binary.LittleEndian.Uint16(acl[i:]) {
		case namedUser:
			mode &^= denied<<3 | denied
		case ownGroup:
			mode &^= denied << 3
		case namedGroup:
			mode &^= denied
		}
	}
	return mode
}
