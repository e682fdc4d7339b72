package session

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session/internal/snapcache"
	"rfs/transport/wire"
)

// The inodes in snapshots have numbers of their own (attr.InSnapshot), and never change. So calls on them bypass the
// delegations, and the service does not hear of their opens and locks. It refuses all commands on them.
//
//	DIR                  the top of an account
//	DIR/.snapshots       DIR with attr.SnapshotsTag; it lists the snapshots
//	DIR/.snapshots/NAME  DIR with the tag of that snapshot

// snapshotTime is how long the kernel caches names and attributes in a snapshot. A removed snapshot may stay visible
// for that long.
const snapshotTime = time.Second

// reader answers queries about names and inodes. dircache.Cache implements it for the live file system, and type
// snapshots for snapshots.
type reader interface {
	Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error)
	Getattr(ctx context.Context, ino rfs.InodeID, fresh bool) (attr.Attr, error)
	Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error)
	Readlink(ctx context.Context, ino rfs.InodeID) (string, error)
	Getxattr(ctx context.Context, ino rfs.InodeID, name string) ([]byte, error)
	Listxattr(ctx context.Context, ino rfs.InodeID) ([]string, error)
	Xattrs(ctx context.Context, ino rfs.InodeID) (attr.Xattrs, error)
	Entries(ctx context.Context, dir rfs.InodeID, names []string) ([]attr.DirEntry, bool, error)
	Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error)
	Query(ctx context.Context, ino rfs.InodeID, q *metapb.Query) (*metapb.Response, error)
}

func (c *Client) readerOf(ino rfs.InodeID) reader {
	if attr.IsSnapshot(ino) {
		return (*snapshots)(c)
	}
	return c.names
}

// snapshots is the client as a reader of snapshots.
type snapshots Client

func refused(st wire.Status) error { return metapb.Error(wire.OpMeta, st, nil) }

// isSnapshotsDir reports whether a name may lead to snapshots.
func isSnapshotsDir(name string) bool {
	return name == attr.SnapshotsDir || name == attr.OtherSnapshotsDir
}

// enter looks up the directory that lists an account's snapshots. It exists only while the account has snapshots.
func (s *snapshots) enter(ctx context.Context, dir rfs.InodeID) (attr.Attr, error) {
	if s.service.Has(withSnapshots) && !attr.IsSnapshot(dir) {
		if a, err := s.Getattr(ctx, attr.InSnapshot(attr.SnapshotsTag, dir), false); a.Size > 0 || err != nil && !errors.Is(err, rfs.ErrStale) {
			return a, err
		}
	}
	return attr.Attr{}, refused(wire.StatusNotFound)
}

// list returns the readable snapshots of the account whose top directory is top.
func (s *snapshots) list(ctx context.Context, top rfs.InodeID) ([]*metapb.Snapshot, error) {
	asked := time.Now()
	rep, err := (*Client)(s).AskSubtree(ctx, &metapb.SubtreeQuery{Dir: uint64(top), Bytes: listingBytes, Op: &metapb.SubtreeQuery_ListSnapshots{ListSnapshots: &metapb.ListSnapshots{}}})
	if set := rep.GetSnapshots(); set.GetAccount() == uint64(top) {
		s.snapshotCache.Listed(set.GetAll(), asked)
		return slices.DeleteFunc(set.GetAll(), func(x *metapb.Snapshot) bool { return !x.GetReady() }), err
	}
	return nil, err
}

// Query runs q in the snapshot that contains id. q must use the untagged inode number (see present).
func (s *snapshots) Query(ctx context.Context, id rfs.InodeID, q *metapb.Query) (*metapb.Response, error) {
	q.Snapshot, _ = attr.SnapshotOf(id)
	names, asked := s.snapshotCache.Of(id), time.Now()
	rep, err := s.service.Query(ctx, q, int(q.GetReaddir().GetBytes())*5/4)
	if err == nil {
		names.Prove(asked)
	}
	return rep, err
}

// present returns the number that an inode has outside snapshots.
func present(id rfs.InodeID) uint64 {
	_, ino := attr.SnapshotOf(id)
	return uint64(ino)
}

func isList(id rfs.InodeID) bool { return uint32(id.Shard()) == attr.SnapshotsTag }

// attrIn converts the attributes in an answer, and tags their inode numbers with the snapshot that contains id.
func attrIn(id rfs.InodeID, p *metapb.Attr) attr.Attr {
	a := attr.FromPB(p)
	tag, _ := attr.SnapshotOf(id)
	if a.Inode == cmp.Or(a.Account, rfs.RootInode) {
		a.Parent = attr.InSnapshot(attr.SnapshotsTag, a.Inode)
	} else if a.Parent != 0 {
		a.Parent = attr.InSnapshot(tag, a.Parent)
	}
	a.Inode = attr.InSnapshot(tag, a.Inode)
	return a
}

func (s *snapshots) Getattr(ctx context.Context, id rfs.InodeID, _ bool) (attr.Attr, error) {
	if !isList(id) {
		rep, err := s.Query(ctx, id, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: present(id)}}})
		return attrIn(id, rep.GetAttr()), err
	}
	top, err := s.names.Getattr(ctx, rfs.InodeID(present(id)), false)
	if err != nil || top.Inode != cmp.Or(top.Account, rfs.RootInode) {
		return attr.Attr{}, cmp.Or(err, refused(wire.StatusStale))
	}
	all, err := s.list(ctx, top.Inode)
	// Anyone who can enter the top directory may list the snapshots. Each snapshot then has its own permissions.
	a := attr.Attr{
		Inode: id, Parent: top.Inode, Account: top.Account, Mode: attr.TypeDir | 0o555, UID: top.UID, GID: top.GID,
		Nlink: 2 + uint32(len(all)), Size: int64(len(all)), Plain: true, Btime: top.Btime,
	}
	for _, x := range all {
		a.Atime, a.Mtime, a.Ctime = x.GetTime(), x.GetTime(), x.GetTime()
	}
	return a, err
}

// cachedAttr is Getattr that may answer from the cache.
func (s *snapshots) cachedAttr(ctx context.Context, id rfs.InodeID) (attr.Attr, error) {
	return s.snapshotCache.Of(id).Get(snapcache.Key{Inode: id}, func() (attr.Attr, error) { return s.Getattr(ctx, id, false) })
}

func (s *snapshots) Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	if !isList(dir) {
		return s.snapshotCache.Of(dir).Get(snapcache.Key{Dir: dir, Name: name}, func() (attr.Attr, error) {
			rep, err := s.Query(ctx, dir, &metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: present(dir), Name: []byte(name)}}})
			return attrIn(dir, rep.GetAttr()), err
		})
	}
	top := rfs.InodeID(present(dir))
	all, err := s.list(ctx, top)
	if i := slices.IndexFunc(all, func(x *metapb.Snapshot) bool { return string(x.GetName()) == name }); i >= 0 {
		s.snapshotCache.Enter(all[i])
		return s.cachedAttr(ctx, attr.InSnapshot(all[i].GetTag(), top))
	}
	return attr.Attr{}, cmp.Or(err, refused(wire.StatusNotFound))
}

// listingBytes bounds the entries of an answer. All snapshots of an account fit.
const listingBytes = 128 << 10

func (s *snapshots) Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	if isList(dir) {
		return s.readList(ctx, rfs.InodeID(present(dir)), cookie, limit, plus)
	}
	return s.readdir(ctx, dir, &metapb.Readdir{Cookie: cookie, Limit: uint32(max(limit, 0))}, plus)
}

func (s *snapshots) readdir(ctx context.Context, dir rfs.InodeID, op *metapb.Readdir, plus bool) ([]attr.DirEntry, bool, error) {
	op.Inode, op.Bytes = present(dir), listingBytes
	names := s.snapshotCache.Of(dir)
	rep, err := s.Query(ctx, dir, &metapb.Query{Op: &metapb.Query_Readdir{Readdir: op}})
	out := make([]attr.DirEntry, len(rep.GetEntries()))
	for i, e := range rep.GetEntries() {
		a := attrIn(dir, e.GetAttr())
		if out[i] = (attr.DirEntry{Name: string(e.GetName()), Inode: a.Inode, Type: e.GetType(), Cookie: e.GetCookie()}); plus {
			out[i].Attr = &a
		}
		names.Put(snapcache.Key{Dir: dir, Name: out[i].Name}, a)
	}
	return out, rep.GetEof(), err
}

// readList lists snapshots, the oldest first. Their cookies follow from their Raft indexes.
func (s *snapshots) readList(ctx context.Context, top rfs.InodeID, cookie uint64, limit int, plus bool) (out []attr.DirEntry, last bool, err error) {
	const firstCookie = 16
	all, err := s.list(ctx, top)
	for _, x := range all {
		e := attr.DirEntry{Name: string(x.GetName()), Inode: attr.InSnapshot(x.GetTag(), top), Type: attr.TypeDir, Cookie: firstCookie + x.GetIndex()}
		if e.Cookie <= cookie {
			continue
		}
		if limit > 0 && len(out) == limit {
			return out, false, nil
		}
		if plus {
			a, err := s.Getattr(ctx, e.Inode, false)
			if errors.Is(err, rfs.ErrStale) { // it has just been removed
				continue
			} else if err != nil {
				return nil, false, err
			}
			e.Attr = &a
		}
		out = append(out, e)
	}
	return out, true, err
}

func (s *snapshots) Readlink(ctx context.Context, id rfs.InodeID) (string, error) {
	rep, err := s.Query(ctx, id, &metapb.Query{Op: &metapb.Query_Readlink{Readlink: &metapb.Readlink{Inode: present(id)}}})
	return string(rep.GetValue()), err
}

func (s *snapshots) Getxattr(ctx context.Context, id rfs.InodeID, name string) ([]byte, error) {
	if isList(id) {
		return nil, refused(wire.StatusNoAttr)
	}
	rep, err := s.Query(ctx, id, &metapb.Query{Op: &metapb.Query_Getxattr{Getxattr: &metapb.Getxattr{Inode: present(id), Name: []byte(name)}}})
	return rep.GetValue(), err
}

func (s *snapshots) Listxattr(ctx context.Context, id rfs.InodeID) (names []string, _ error) {
	if isList(id) {
		return nil, nil
	}
	rep, err := s.Query(ctx, id, &metapb.Query{Op: &metapb.Query_Listxattr{Listxattr: &metapb.Listxattr{Inode: present(id)}}})
	for _, n := range rep.GetNames() {
		names = append(names, string(n))
	}
	return names, err
}

func (s *snapshots) Open(ctx context.Context, id rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	a, err := s.cachedAttr(ctx, id)
	switch {
	case err != nil:
	case a.IsDir():
		err = refused(wire.StatusIsDir)
	case !a.IsRegular():
		err = refused(wire.StatusInvalid)
	case mode != attr.OpenRead:
		err = refused(wire.StatusReadOnly)
	}
	return attr.OpenResult{Attr: a, Cache: attr.CacheRead}, err
}
