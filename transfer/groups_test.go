package transfer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/mountapi/control"
	"rfs/internal/simnet"
	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/paging"
	"rfs/internal/tree/stock"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session"
	"rfs/transfer"
	"rfs/transport/wire"
)

// A site is a client of a cluster with three metadata groups.
type site struct {
	*testing.T
	fs   *client.FS
	meta *session.Client
	key  *access.Cluster
	dev  *node.DevCluster
}

func withSite(t *testing.T, test func(s *site)) { withTargets(t, 3, test) }

func withTargets(t *testing.T, targets int, test func(s *site)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, s := context.Background(), &site{T: t}
		options := node.DevOptions{Replicas: 1, Groups: 3, Targets: targets, Scheme: "ec:2+1", Slots: 4, Unit: 64 << 10, Cell: 16 << 10}
		dev, err := node.Dev(config.WithSockets(ctx, simnet.Steady()), options)
		s.check(err)
		defer func() { s.check(dev.Close()) }()
		conn, err := dev.Connect()
		s.check(err)
		s.fs, err = conn.Files(ctx)
		s.check(err)
		defer func() { s.check(errors.Join(s.fs.Close(ctx), conn.Close())) }()
		s.dev, s.meta, s.key = dev, conn.Meta, access.NewCluster(s.fs, conn.Meta)
		test(s)
	})
}

func (s *site) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) at(name string) access.Location { return access.Location{Cluster: s.key, Path: name} }

func (s *site) inode(name string) rfs.InodeID {
	s.Helper()
	a, err := s.key.Files.Walk(s.Context(), name)
	s.check(err)
	return a.Inode
}

// mkdirs makes directories. "a/b@2" is born in group 2.
func (s *site) mkdirs(names ...string) {
	for _, name := range names {
		spec := attr.MknodSpec{Mode: attr.TypeDir | 0o755}
		name, group, border := strings.Cut(name, "@")
		if border {
			spec.Birth = attr.Birth{InGroup: true, Group: uint32(group[0] - '0')}
		}
		_, err := s.fs.Mknod(s.Context(), s.inode(path.Dir(name)), path.Base(name), spec)
		s.check(err)
	}
}

// put writes a file that is too large for a pack.
func (s *site) put(name, word string) {
	time.Sleep(time.Millisecond) // for a new mtime
	f, _, err := s.fs.Create(s.Context(), s.inode(path.Dir(name)), path.Base(name), attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	s.check(err)
	_, err = f.WriteAt(s.Context(), bytes.Repeat([]byte(word), 20<<10/len(word)), 0)
	s.check(errors.Join(err, f.Close(s.Context())))
}

// grow makes the same tree with or without borders.
func (s *site) grow(top string, borders bool) {
	for _, dir := range []string{"", "/plain", "/mid", "/mid/one@1", "/mid/one/sub", "/mid/one/sub/two@2", "/empty@2"} {
		name, _, _ := strings.Cut(top+dir, "@")
		if s.mkdirs(map[bool]string{false: name, true: top + dir}[borders]); dir != "/empty@2" {
			s.put(name+"/f", name[len(top):]+".")
		}
	}
}

// portrait reads a tree by look-ups and listings alone.
func (s *site) portrait(top string) map[string]string {
	all := map[string]string{}
	var read func(dir rfs.InodeID, prefix string)
	read = func(dir rfs.InodeID, prefix string) {
		s.check(paging.Dir(s.Context(), s.fs.ReadDir, dir, true).Each(func(e attr.DirEntry) error {
			if strings.HasPrefix(e.Name, ".rfs") {
				return nil
			} else if all[prefix+e.Name] = fmt.Sprintf("%o", e.Attr.Mode); e.Attr.IsDir() {
				read(e.Inode, prefix+e.Name+"/")
				return nil
			}
			f, err := s.fs.Open(s.Context(), e.Inode, client.OpenRead)
			s.check(err)
			p := make([]byte, e.Attr.Size)
			_, err = f.ReadAt(s.Context(), p, 0)
			all[prefix+e.Name] += fmt.Sprintf(" %d %.20s", len(p), p)
			return errors.Join(err, f.Close(s.Context()))
		}))
	}
	read(s.inode(top), "")
	return all
}

func (s *site) wantAlike(a, b string) {
	s.Helper()
	if x, y := s.portrait(a), s.portrait(b); !maps.Equal(x, y) {
		s.Fatalf("%s has %q\n%s has %q", a, x, b, y)
	}
}

func (s *site) hash(top string) (merkle.Sum, hashtree.Counts) {
	time.Sleep(100 * time.Millisecond) // the service hears of the closes
	tree, err := hashtree.Open(s.Context(), s.at(top), hashtree.Options{Jobs: 2})
	s.check(err)
	defer tree.Close()
	sum, err := tree.Hash(s.Context())
	s.check(err)
	return sum, tree.Counts()
}

func (s *site) sync(how transfer.Syncing, from, to string) transfer.SyncResult {
	s.Helper()
	how.From, how.To = s.at(from+"/"), s.at(to)
	how.Changed = func(c transfer.SyncChange) {
		if c.Err != nil {
			s.Errorf("sync %s %s: %s: %v", from, to, c.Path, c.Err)
		}
	}
	r, err := how.Run(s.Context())
	s.check(err)
	s.wantAlike(from, to)
	return r
}

func TestBordersChangeNeitherHashesNorSizesNorPaths(t *testing.T) {
	withSite(t, func(s *site) {
		s.grow("/a", false)
		s.grow("/b", true)
		for _, changed := range []string{"/mid/one/sub/two/f", "/mid/one/f", "/empty/new"} {
			want, _ := s.hash("/a")
			got, _ := s.hash("/b")
			if again, work := s.hash("/b"); got != want || again != want || work.Read > 0 {
				s.Errorf("before %s changes, the hashes are %v and %v, the second after %+v; want %v", changed, got, again, work, want)
			}
			s.put("/a"+changed, "other")
			s.put("/b"+changed, "other")
		}
		var sizes []attr.Quota
		for _, top := range []string{"/a", "/b"} {
			for _, dir := range []string{top, top + "/mid/one/sub"} {
				s.check(s.meta.SetQuota(s.Context(), s.inode(dir), attr.Quota{}))
			}
			time.Sleep(2 * time.Second) // all groups have counted
			accounts, err := s.meta.Accounts(s.Context())
			s.check(err)
			a, err := s.fs.Getattr(s.Context(), s.inode(top))
			s.check(err)
			for _, counters := range [][]attr.Account{nil, accounts} {
				size, err := control.SumOf(s.Context(), s.fs, counters, &a)
				s.check(err)
				sizes = append(sizes, size)
			}
		}
		if len(slices.Compact(slices.Clone(sizes))) != 1 {
			s.Errorf("the sizes, by walks and by counters, are %v", sizes)
		}
		const deep = "/b/mid/one/sub/two/f"
		if got := paging.Paths(s.Context(), s.meta, rfs.RootInode, map[rfs.InodeID]bool{s.inode(deep): true}); got[s.inode(deep)] != deep {
			s.Errorf("%s has the path %q", deep, got)
		}
	})
}

func TestSyncCrossesBorders(t *testing.T) {
	withSite(t, func(s *site) {
		s.grow("/b", true)
		mirror := transfer.Syncing{Delete: true, Force: true}
		s.sync(mirror, "/b", "/a")
		s.put("/b/mid/one/sub/two/f", "changed")
		if r := s.sync(mirror, "/b", "/a"); r.Replaced != 1 || r.Created+r.Removed > 0 {
			s.Errorf("one change below two borders causes %+v", r)
		}
		if r := s.sync(mirror, "/a", "/b"); r.Created+r.Replaced+r.Attributes+r.Removed > 0 {
			s.Errorf("the way back causes %+v", r)
		}
		for _, move := range [][2]string{{"/a/mid/one/f", "/a/plain/g"}, {"/a/plain", "/a/empty/plain"}, {"/a/mid/one/sub", "/a/sub"}} {
			s.check(s.fs.Rename(s.Context(), s.inode(path.Dir(move[0])), path.Base(move[0]), s.inode(path.Dir(move[1])), path.Base(move[1]), 0))
			s.sync(mirror, "/a", "/b")
		}
		_, err := s.fs.Rmdir(s.Context(), s.inode("/a/mid"), "one")
		s.check(err)
		s.put("/a/mid/one", "a file in the place of a border")
		s.sync(mirror, "/a", "/b")
	})
}

func TestSyncBothWaysCrossesBorders(t *testing.T) {
	withSite(t, func(s *site) {
		s.grow("/b", true)
		s.mkdirs("/a@2")
		both := transfer.Syncing{BothWays: true}
		s.sync(both, "/a", "/b")
		s.put("/a/mid/one/f", "from a")
		s.put("/b/mid/one/sub/two/f", "from b")
		_, err := s.fs.Rmdir(s.Context(), s.inode("/a"), "empty")
		s.check(err)
		if r := s.sync(both, "/a", "/b"); r.Replaced != 2 || r.Removed != 1 || r.Created > 0 {
			s.Errorf("two changes and a removal cause %+v", r)
		}
	})
}

func TestACloneCopiesAcrossBorders(t *testing.T) {
	withSite(t, func(s *site) {
		s.grow("/b", true)
		s.mkdirs("/one@1")
		c := &transfer.Cloning{FS: s.key.Files}
		defer c.Close()
		s.check(c.PlanClone(s.Context(), "/b", "/one/c", true))
		s.check(c.Run(s.Context(), &transfer.Copier{}))
		s.wantAlike("/b", "/one/c")
	})
}

func TestEachGroupHasAStock(t *testing.T) {
	withSite(t, func(s *site) {
		ctx := s.Context()
		s.check(s.meta.SetStock(ctx, &metapb.SetStock{Keep: new(int64(time.Hour))}))
		_, err := s.meta.AddGroup(ctx)
		s.check(err)
		s.mkdirs("/zero", "/zero/one@1", "/zero/one/three@3", "/zero/one/three/public")
		dirs := []string{"/zero", "/zero/one", "/zero/one/three"}
		for _, dir := range dirs {
			s.put(dir+"/f", "same")
			sum, _ := s.hash(dir + "/f")
			in, files := stock.In(ctx, access.DirAnchor(s.key, s.inode(dir)), 1), []*stock.File{{Name: "f", Size: 20 << 10, Sum: sum, Mode: 0o644}}
			s.check(in.Add(ctx, files, func() {}))
			_, err := s.fs.Unlink(ctx, s.inode(dir), "f")
			if s.check(errors.Join(err, in.Take(files))); files[0].Outcome != wire.StatusOK || !strings.Contains(s.portrait(dir)["f"], "same") {
				s.Errorf("the stock of %s answers %v", dir, files[0].Outcome)
			}
		}
		public := []uint64{uint64(s.inode("/zero/one/three/public")), uint64(s.inode("/zero")), uint64(s.inode("/zero/one"))}
		s.check(s.meta.SetStock(ctx, &metapb.SetStock{Public: public}))
		s.check(s.meta.SetStock(ctx, &metapb.SetStock{Private: public[2:]}))
		announced, err := stock.Announce(ctx, s.key, s.inode("/zero"), func(stock.Announced) {})
		if s.check(err); announced != (stock.Announced{Files: 1, Bytes: 20 << 10, Borders: 1}) {
			s.Errorf("announced %+v", announced)
		}
		wantKept := func(files int64) {
			s.Helper()
			time.Sleep(2 * time.Second)
			x, err := s.meta.Stock(ctx)
			if s.check(err); x.GetFiles() != files || fmt.Sprintf("%s", x.GetPublic()) != "[/zero /zero/one/three/public]" {
				s.Errorf("the stock is %v, want %d files", x, files)
			}
		}
		wantKept(3)
		s.check(s.meta.DrainGroup(ctx, 3, false))
		wantKept(2)
		s.check(s.meta.SetStock(ctx, &metapb.SetStock{Keep: new(int64(0))}))
		wantKept(0)
	})
}
