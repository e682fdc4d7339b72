package state

import (
	"slices"
	"strings"

	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Only the age of a regular file shows whether it is in use. Kernels cache the targets of symbolic links, and handle
// FIFOs, sockets and devices themselves, so no client sees them being used. The purge therefore skips all of these,
// except for old links that are certain to dangle:
//
//	libx.so -> libx.so.1         goes with the first scan after the purge has taken libx.so.1
//	lib64 -> lib                 stays, as the directory does
//	python -> /usr/bin/python3   stays: only a client knows where an absolute path, or one out of the tree, leads
//
// A link that leads into another Raft group stays, too.

// maxLinkSteps bounds the look-ups for resolving one link. A link that needs more, or that loops, is not purged.
const maxLinkSteps = 256

// A linkEnd is the result of resolving a symbolic link. It is zero unless the link dangles or leads to a regular file,
// and a zero result keeps the link from being purged.
type linkEnd struct {
	missingIn *Inode   // if the link dangles, the directory that lacks the next name
	missing   string   // that name
	file, dir *Inode   // if the link leads to a regular file, that file and its directory
	path      []string // the path of that file from the top of the tree
}

// endOfLink resolves the symbolic link in dir without leaving the tree. path leads from the top of the tree to the
// link.
func (v visitor) endOfLink(dir *Inode, path []byte, link *Inode) (linkEnd, error) {
	names, rest := strings.Split(string(path), "/"), []string(nil)
	for n, steps := link, 0; n != nil && steps < maxLinkSteps; steps++ {
		switch {
		case n.Type() == attr.TypeLink && !strings.HasPrefix(n.target, "/"):
			names, rest = names[:len(names)-1], slices.Concat(strings.Split(n.target, "/"), rest)
		case n.IsDir() && len(rest) > 0 && !n.isStub():
			dir = n
		case n.IsRegular() && len(rest) == 0:
			return linkEnd{file: n, dir: dir, path: names}, nil
		default:
			return linkEnd{}, nil
		}
		name, next := rest[0], dir.Inode
		switch rest = rest[1:]; {
		case !v.may(dir, permit.Search) || name == attr.SnapshotsDir || name == ".." && (len(names) == 0 || dir.isTop()):
			return linkEnd{}, nil
		case name == "..":
			names, next = names[:len(names)-1], dir.Parent
		case name != "" && name != ".":
			p, err := v.find(dir.Inode, []byte(name))
			if err != nil {
				return linkEnd{}, err
			} else if p.ent.typ == 0 {
				return linkEnd{missingIn: dir, missing: name}, nil
			}
			names, next = append(names, name), p.ent.inode
		}
		var err error
		if n, err = v.node(next); err != nil {
			return linkEnd{}, err
		}
	}
	return linkEnd{}, nil
}

// linkDue returns when a rule will remove the link at the end of the scan's path, or 0 for never. A link whose target
// exists is not due yet, but still gets a future time, so that users are warned of link and target together.
func (s *scanner) linkDue(rule scope, dir, link *Inode, now int64) (int64, error) {
	end, err := s.endOfLink(dir, rule.below(s.path), link)
	switch {
	case end.missingIn != nil && end.missing != attr.OtherSnapshotsDir: // endOfLink must agree with release 0.4
		return dueTime(rule.AgeRule, link), nil
	case end.file == nil || rule.sparesOwner(end.file):
		return 0, err
	}
	var whole []byte
	for i, name := range end.path {
		if whole = append(whole, name...); rule.exempt.Match(whole, i+1 < len(end.path)) {
			return 0, nil
		}
		whole = append(whole, '/')
	}
	target, _, err := s.pycaches.dueTime(s.reader, rule.AgeRule, end.dir, end.path[len(end.path)-1], end.file)
	return max(dueTime(rule.AgeRule, link), target, now+1), err
}

// mayExpireLink refuses the removal of anything but a link that dangles.
func (ag *aging) mayExpireLink(t *Tx, dir *Inode, path []byte, n *Inode) *metapb.Response {
	end, err := visitor{t.reader, permit.FromPB(nil)}.endOfLink(dir, path, n)
	if t.fail(err); end.missingIn == nil {
		return metapb.Refused(wire.StatusStale)
	}
	return ag.grants.recallFirst(t, end.missingIn, n) // a session may have created the target locally
}
