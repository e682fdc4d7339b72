package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

// Some runs have three Raft groups on five hosts. So the crash of two hosts can stop one group while the others go on.
// The seed chooses the group of each directory that the workers use, and the quotas count files in all groups. One of
// the names of made.go is a directory that comes and goes as a border. Each client also has directories in the space of
// a spread job, in which it makes files in a known order.

// groupHosts has the hosts of each group. The first one should lead.
var groupHosts = [][]int{{0, 1, 2}, {3, 4, 1}, {4, 2, 0}}

const (
	metaHosts = 5
	// borderName is the name of made.go that is a directory in a run with groups.
	borderName = madeNames - 1
	spreadJob  = "spread"
	// longestIntent is how long a border may be half made or half removed when nothing is broken.
	longestIntent = time.Minute
)

// hasGroups reports whether a run has several groups. A third of them do. A quarter of those take snapshots.
func hasGroups(seed uint64, b bug, born placement.Version) bool {
	if b == lostBorder || b == wrongGroup {
		return seed%3 != 0
	}
	canHave := born == 0 || born >= placement.Version8
	return canHave && b == "" && (seed%3 == 1 && seed%4 != 3 || seed%24 == 9 || seed%24 == 12)
}

// addGroups starts the further groups, and makes the space of the spread job.
func (c *cluster) addGroups(ctx context.Context) error {
	for i := replicas; i < metaHosts; i++ {
		c.metas = append(c.metas, newDaemon(c, "meta", i))
		c.startMeta(c.metas[i])
	}
	for _, hosts := range groupHosts[1:] {
		var addrs []transport.Addr
		for _, i := range hosts {
			addrs = append(addrs, c.metas[i].node.Addr)
		}
		if _, err := c.admin.AddGroup(ctx, addrs...); err != nil {
			return err
		}
	}
	birth := attr.Birth{Spread: true, InGroup: true, Group: uint32(c.seed / 2 % 2)}
	space, err := c.admin.CreateJob(ctx, attr.JobSpec{Name: spreadJob, UID: crowdUser, Limit: attr.Quota{Bytes: 1 << 20, Files: 100}, Birth: birth})
	c.space = space.Inode
	return err
}

func (c *cluster) isGrouped() bool { return len(c.metas) > replicas }

// mkdir makes a directory. In a run with groups, the number dice chooses its group.
func (c *cluster) mkdir(ctx context.Context, m *mount, dir rfs.InodeID, name string, user uint32, dice int) (attr.Attr, error) {
	if !c.isGrouped() || c.shares() && dir != rfs.RootInode && dir != c.space {
		return m.Mkdir(ctx, dir, name, 0o755, user, 0)
	}
	group := uint32(dice % len(groupHosts))
	return m.Mknod(ctx, dir, name, attr.MknodSpec{Mode: attr.TypeDir | 0o755, UID: user, Birth: attr.Birth{InGroup: group != 0, Group: group}})
}

// makeHome makes the directory that stands in for the root in a run with groups, and returns it and the parent of the
// other directories. In a run with snapshots it is an account in a further group, with all these directories in it.
func (c *cluster) makeHome(ctx context.Context, m *mount, dice int) (home, parent rfs.InodeID, _ error) {
	if c.shares() {
		dice = 1 + dice%2
	}
	a, err := c.mkdir(ctx, m, rfs.RootInode, "home", crowdUser, dice)
	if !c.shares() || err != nil {
		return a.Inode, rfs.RootInode, err
	}
	return a.Inode, a.Inode, c.admin.SetQuota(ctx, a.Inode, attr.Quota{})
}

// A sequence is what one mount has made in the space of the spread job, in the order of its calls.
type sequence struct {
	dirs   []rfs.InodeID
	made   []madeAt
	synced int // so many must survive the client
}

type madeAt struct {
	dir  rfs.InodeID
	name string
}

// goOnInOrder makes some more files of the mount's sequence. It mostly stays in one directory, so that changes collect
// in that group's backlog.
func (w *worker) goOnInOrder(ctx context.Context) (err error) {
	if w.m.sequence == nil {
		w.m.sequence = new(sequence)
		w.h.mu.Lock()
		w.h.sequences = append(w.h.sequences, w.m.sequence)
		w.h.mu.Unlock()
	}
	s, at := w.m.sequence, w.rng.IntN(len(groupHosts))
	for n := 1 + w.rng.IntN(6); n > 0 && err == nil; n-- {
		if w.rng.IntN(3) == 0 {
			at = w.rng.IntN(len(groupHosts))
		}
		err = w.makeNext(ctx, s, at)
	}
	if errors.Is(err, rfs.ErrQuota) {
		s.made, err = s.made[:len(s.made)-1], nil
	}
	if err == nil && len(s.made) > 0 && w.rng.IntN(8) == 0 {
		if err = w.m.SyncDir(ctx, s.made[len(s.made)-1].dir); err == nil {
			s.synced = len(s.made)
		}
	}
	return err
}

// makeNext makes a file in the directory with the index at. It makes a directory instead if that one is missing.
func (w *worker) makeNext(ctx context.Context, s *sequence, at int) error {
	x := madeAt{w.c.space, fmt.Sprint(w.name, ".", w.h.write())}
	if at >= len(s.dirs) {
		s.made = append(s.made, x)
		a, err := w.c.mkdir(ctx, w.m, x.dir, x.name, crowdUser, len(s.dirs)) // the service places the first
		if err == nil {
			s.dirs = append(s.dirs, a.Inode)
		}
		return err
	}
	x.dir = s.dirs[at]
	s.made = append(s.made, x)
	if w.rng.IntN(3) == 0 {
		_, _, err := w.makeFull(ctx, x.dir, x.name, crowdUser, 8, 0)
		return err
	}
	_, err := w.m.Mknod(ctx, x.dir, x.name, attr.MknodSpec{Mode: attr.TypeFIFO, UID: crowdUser})
	return err
}

// checkGroups checks the space of the spread job when no client is left, and ends it.
func (c *cluster) checkGroups(ctx context.Context, h *history) error {
	if !c.isGrouped() {
		return nil
	}
	for _, s := range h.sequences {
		if err := c.checkPrefix(ctx, s); err != nil {
			return err
		}
	}
	all, err := c.below(ctx, c.space)
	there := attr.Quota{Files: 1}
	for _, e := range all {
		there = there.Add(e.Attr.Counts())
	}
	if err == nil {
		err = within(longestCount, func() error {
			is, err := c.admin.Usage(ctx, c.space)
			if err == nil && (is.Used != there || there.Files > is.Limit.Files) {
				err = fmt.Errorf("the quota of the spread job counts %+v, and there is %+v", is, there)
			}
			return err
		})
	}
	if err == nil {
		_, err = c.admin.EndJob(ctx, spreadJob, 0)
	}
	if err != nil {
		return err
	}
	return within(longestIntent, func() error { return c.checkBorders(ctx) })
}

// within returns nil as soon as check does, or its last error.
func within(d time.Duration, check func() error) (err error) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		if err = check(); err == nil {
			return nil
		}
	}
	return fmt.Errorf("%v after all faults ended: %w", d, err)
}

// checkPrefix fails if a file of a sequence exists although an earlier one does not, or if a synced one is missing.
func (c *cluster) checkPrefix(ctx context.Context, s *sequence) error {
	var missing *madeAt
	for i, x := range s.made {
		_, err := c.admin.Lookup(ctx, x.dir, x.name)
		switch {
		case err == nil && missing != nil:
			return fmt.Errorf("%s in %v exists, and %s in %v, which its client made earlier, does not", x.name, x.dir, missing.name, missing.dir)
		case err != nil && (!isGone(err) || i < s.synced):
			return err
		case err != nil && missing == nil:
			missing = &x
		}
	}
	return nil
}

// checkBorders fails unless the tops of the further groups are those that the tree has names for.
func (c *cluster) checkBorders(ctx context.Context) error {
	all, err := c.below(ctx, rfs.RootInode) // it fails at a stub without a top
	if err != nil {
		return err
	}
	named, tops := map[rfs.InodeID]bool{}, map[rfs.InodeID]bool{}
	for _, e := range all {
		if e.Attr.Outer != 0 {
			named[e.Inode] = true
		}
	}
	for number := 1; number < len(groupHosts); number++ {
		g, err := c.admin.Group(ctx, uint32(number))
		if err == nil {
			all, _, err = g.Readdir(ctx, rfs.RootInode, 0, 0, false)
		}
		if err != nil {
			return err
		}
		for _, e := range all {
			tops[e.Inode] = true
		}
	}
	if !maps.Equal(named, tops) {
		return fmt.Errorf("the tree has the borders %v, and the groups have the tops %v", slices.Sorted(maps.Keys(named)), slices.Sorted(maps.Keys(tops)))
	}
	return nil
}
