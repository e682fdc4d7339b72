package overview

import (
	"cmp"
	"context"
	"path"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/paging"
	"rfs/node/health"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// FurtherGroups asks the replicas of all metadata groups but the first for their status.
func FurtherGroups(ctx context.Context, meta *session.Client) ([]health.Group, error) {
	listed, err := meta.Groups(ctx)
	if err != nil {
		return nil, err
	}
	listed = listed[1:]
	all := make([]health.Group, len(listed))
	err = parallel.For(len(all), len(all), func(i int) error {
		g := &listed[i]
		own, err := meta.Group(ctx, g.Number)
		if err != nil {
			return err
		}
		members := make([]attr.Member, len(g.Replicas))
		for j, a := range g.Replicas {
			members[j].Addr = a
		}
		all[i] = health.Group{Number: g.Number, State: g.State, Replicas: own.StatusOf(ctx, members)}
		return nil
	})
	if err != nil {
		return nil, err
	}
	var wanted []*health.Group
	for i := range all {
		if g := &all[i]; g.State == attr.GroupDraining || g.State == attr.GroupActive && g.Leader() == nil {
			wanted = append(wanted, g)
		}
	}
	addDirectories(ctx, meta, all, wanted)
	return all, nil
}

// lostGroups returns the removed groups whose directories still have names. further is the result of FurtherGroups.
func lostGroups(ctx context.Context, meta *session.Client, further []health.Group) (lost []health.Group) {
	var removed []*health.Group
	for _, g := range meta.RemovedGroups() {
		removed = append(removed, &health.Group{Number: g.Number, State: g.State})
	}
	addDirectories(ctx, meta, further, removed)
	for _, g := range removed {
		if len(g.Directories)+g.MoreDirectories > 0 {
			lost = append(lost, *g)
		}
	}
	return lost
}

const (
	// namedDirectories bounds Group.Directories.
	namedDirectories = 10
	// directoryWait bounds the search for them. A group may stop answering meanwhile, or wait for a client that hangs.
	directoryWait = 5 * time.Second
)

// addDirectories names the directories of the wanted groups. The first group and the further ones have these names.
func addDirectories(ctx context.Context, meta *session.Client, further []health.Group, wanted []*health.Group) {
	if len(wanted) == 0 {
		return
	}
	var numbers []uint32
	for _, g := range wanted {
		numbers = append(numbers, g.Number)
	}
	askable := withLeader(further)
	answers, paths := make([][]attr.Borders, len(askable)), make([]map[rfs.InodeID]string, len(askable))
	_ = parallel.For(len(askable), len(askable), func(i int) error {
		answers[i], paths[i] = bordersIn(ctx, answering{meta, askable}, askable[i], numbers)
		return nil
	})
	for i, borders := range answers {
		for j, b := range borders {
			g := wanted[j]
			g.MoreDirectories += b.Count
			for _, x := range b.Named {
				if dir := paths[i][x.Dir]; dir != "" && len(g.Directories) < namedDirectories {
					g.Directories, g.MoreDirectories = append(g.Directories, path.Join(dir, x.Name)), g.MoreDirectories-1
				}
			}
			slices.Sort(g.Directories)
		}
	}
}

// bordersIn returns the borders from one group into others, and the paths of their parents. It returns nothing for a
// group that has just stopped answering.
func bordersIn(ctx context.Context, meta answering, from uint32, into []uint32) (borders []attr.Borders, paths map[rfs.InodeID]string) {
	ctx, cancel := context.WithTimeout(ctx, directoryWait)
	defer cancel()
	if own, err := meta.Group(ctx, from); err == nil {
		borders, _ = own.BordersInto(ctx, into)
	}
	parents := map[rfs.InodeID]bool{}
	for _, b := range borders {
		for _, x := range b.Named {
			parents[x.Dir] = true
		}
	}
	return borders, paging.Paths(ctx, meta, rfs.RootInode, parents)
}

// withLeader returns the numbers of the first group, and of the further ones that have a leader.
func withLeader(further []health.Group) []uint32 {
	numbers := []uint32{0}
	for i := range further {
		if g := &further[i]; g.Leader() != nil {
			numbers = append(numbers, g.Number)
		}
	}
	return numbers
}

// Answering returns a source of paths that leaves out the groups without a leader, instead of waiting for them.
func Answering(ctx context.Context, meta *session.Client) paging.Names {
	further, err := FurtherGroups(ctx, meta)
	if err != nil {
		return meta
	}
	return answering{meta, withLeader(further)}
}

// answering ends the search for a path at once if it leads through a group without a leader.
type answering struct {
	*session.Client
	groups []uint32 // those with a leader
}

func (a answering) GetattrLazy(ctx context.Context, ino rfs.InodeID) (attr.Attr, error) {
	if group, err := a.GroupOf(ctx, ino); err != nil || !slices.Contains(a.groups, group) {
		return attr.Attr{}, cmp.Or(err, rfs.ErrUnavailable)
	}
	return a.Client.GetattrLazy(ctx, ino)
}
