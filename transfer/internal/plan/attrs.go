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

// Keep says what a copy has of its source. It always has the permissions, the mtime, the ACLs and the extended
// attributes.
type Keep struct {
	// Owners gives copies the owners of their sources. Else they get the group if the user is in it.
	Owners bool
	// OnlyPermissions leaves out the group, the set-ID bits and the sticky bit.
	OnlyPermissions bool
	// Group is the one that all copies get. May be nil.
	Group *uint32
	// Atime keeps access times. HardLinks keeps the names of a file together. Specials copies pipes, sockets and devices.
	Atime, HardLinks, Specials bool
	// StripsACLs removes the ACLs that the source lacks, and StripsXattrs the other extended attributes. Without them a
	// name keeps those that it has, or inherits from a directory of the destination, as with rsync -a.
	StripsACLs, StripsXattrs bool
	// Ignored has the extended attributes that are the command's own.
	Ignored []string
	// Exact makes a name fail if the destination does not take its type or one of its attributes.
	Exact bool
	// Dropped hears once of each attribute that the destination does not take, with the first name that has it.
	Dropped func(s *Step, attribute string)
	// Refused hears of an attribute that could not be set for another reason, and the copy goes on without it. If it is
	// nil, the name fails.
	Refused func(s *Step, attribute string, err error)
}

// Update gives the attributes of its source to a name that stays.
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
	if p.Atime || have.Mtime != want.Mtime || name != s.Dst() { // the time of a part's last write may still be under way
		set.Mtime = &want.Mtime
	}
	if set.Mode == nil && set.Mtime == nil {
		return nil
	}
	return s.To.Setattr(ctx, name, set)
}

// setOwner gives a name the owner and the group that this process may give, and returns those that it has then.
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

// modeFor returns the mode of a copy. A file loses a set-ID bit that would mean somebody else now.
func (p *Plan) modeFor(s *Step, want, have *access.Facts, uid, gid uint32) uint32 {
	mode := want.Mode &^ attr.TypeMask
	switch {
	case p.OnlyPermissions && want.IsDir():
		return mode&0o777 | have.Mode&syscall.S_ISGID
	case p.OnlyPermissions:
		return mode & 0o777
	case p.Group != nil && s.Dst() == ".": // the destination goes on giving its group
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

// CompareXattrs returns the action for a name that is like its source but for extended attributes and ACLs, perhaps.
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
	var had map[string][]byte // the look may cost a request for each file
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

// strips reports whether a copy loses an attribute that its source lacks. A new name always loses an ACL that it has
// inherited from the copy of a default ACL: its source has escaped that one, and may be private.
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

// setXattrs returns the mode for the copy, which is narrower if its ACL is lost.
func (p *Plan) setXattrs(ctx context.Context, s *Step, name string, changes map[string][]byte, mode uint32) (uint32, error) {
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		switch err := s.To.SetXattr(ctx, name, key, changes[key]); {
		case err == nil:
			continue
		case isUnsupported(err) && !p.Exact:
			if _, said := p.dropped.LoadOrStore(key, true); !said && p.Dropped != nil {
				p.Dropped(s, key)
			}
		case p.Refused != nil && (name != s.Dst() || !s.Carries()) && !IsLost(err) && ctx.Err() == nil: // an old copy is made anew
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

// ModeWithoutACL returns the mode for a copy of a name that cannot have its ACL.
func (d *Dir) ModeWithoutACL(ctx context.Context, name string, mode uint32) uint32 {
	all, err := d.xattrs(ctx, name, &access.Facts{Mode: mode})
	if err != nil {
		return mode &^ 0o077
	}
	return withoutACL(mode, all[access.AccessACL])
}

// withoutACL narrows a mode so that nobody gains by the loss of an ACL. The group bits of the mode show the ACL's mask,
// which can be more than the group has. The users and groups that the ACL names can have less than all others.
// An ACL is a version of 4 bytes, and entries of a tag (2 bytes), permissions (2) and an ID (4).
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
