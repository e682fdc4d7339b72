package session

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
)

// The spaces of jobs. A member's key and a scheduler's key allow these calls.

// CreateJob makes the space of a job. If the job has one that belongs to the same user, CreateJob returns it as it is.
func (c *Client) CreateJob(ctx context.Context, s attr.JobSpec) (attr.JobSpace, error) {
	birth, err := c.birthOf(ctx, s.Birth)
	if err != nil {
		return attr.JobSpace{}, fmt.Errorf("create the space of job %s: %w", s.Name, err)
	}
	return c.jobCommand(ctx, "create the space of", s.Name, &metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{
		Name: s.Name, Uid: s.UID, Gid: s.GID, Pool: s.Pool, Ttl: int64(s.TTL), Force: s.Force, Bytes: s.Limit.Bytes, Files: s.Limit.Files,
		Birth: birth,
	}}})
}

// ExtendJob sets how long a space lasts from now on (0: for ever), and whether it ends then even if it is mounted.
func (c *Client) ExtendJob(ctx context.Context, name string, ttl time.Duration, force bool) (attr.JobSpace, error) {
	return c.jobCommand(ctx, "extend the space of", name, &metapb.Command{Op: &metapb.Command_ExtendJob{ExtendJob: &metapb.ExtendJob{Name: name, Ttl: int64(ttl), Force: force}}})
}

// EndJob ends a space. Its name is free at once. The service removes the files in the background, or keeps them for a
// while under the path that EndJob returns.
func (c *Client) EndJob(ctx context.Context, name string, keep time.Duration) (attr.JobSpace, error) {
	return c.jobCommand(ctx, "end the space of", name, &metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Name: name, Keep: int64(keep)}}})
}

func (c *Client) jobCommand(ctx context.Context, what, name string, cmd *metapb.Command) (attr.JobSpace, error) {
	rep, err := c.service.Command(ctx, cmd)
	if err == nil && len(rep.GetJobs()) == 0 {
		err = fmt.Errorf("the answer has no space")
	}
	if err != nil {
		return attr.JobSpace{}, fmt.Errorf("%s job %s: %w", what, name, err)
	}
	space := attr.JobFromPB(rep.GetJobs()[0])
	space.Group, err = c.GroupOf(ctx, space.Inode)
	return space, err
}

// Jobs returns the spaces of a job, also those that are kept or being removed. Without a name it returns those of all
// jobs.
func (c *Client) Jobs(ctx context.Context, name string) ([]attr.JobSpace, error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListJobs{ListJobs: &metapb.ListJobs{Name: name}}}, 64<<10)
	if err != nil {
		return nil, fmt.Errorf("list the spaces of jobs: %w", err)
	}
	out := make([]attr.JobSpace, 0, len(rep.GetJobs()))
	for _, x := range rep.GetJobs() {
		out = append(out, attr.JobFromPB(x))
	}
	err = c.askSpaces(ctx, out)
	for i := range out {
		if !out[i].Spread {
			out[i].MostInGroup = 0
		}
	}
	return out, failed(err, "list the spaces of jobs")
}

// askSpaces adds what the further groups know of their spaces.
func (c *Client) askSpaces(ctx context.Context, spaces []attr.JobSpace) (err error) {
	of := map[uint32][]*attr.JobSpace{}
	for i := range spaces {
		x := &spaces[i]
		if x.Group, err = c.GroupOf(ctx, x.Inode); err != nil {
			return err
		} else if x.Group != 0 {
			of[x.Group] = append(of[x.Group], x)
		}
	}
	return parallel.Each(slices.Collect(maps.Keys(of)), route.MaxGroups, func(number uint32) error {
		g, err := c.Group(ctx, number)
		if err == nil {
			g.askOwnSpaces(ctx, of[number])
		}
		return err
	})
}

// askOwnSpaces sets the limits and the usage of spaces in c's group, or Unanswered.
func (c *Client) askOwnSpaces(ctx context.Context, spaces []*attr.JobSpace) {
	ctx, cancel := context.WithTimeout(ctx, remote.FirstAttempt)
	defer cancel()
	op := new(metapb.ListJobs)
	for _, x := range spaces {
		op.Spaces = append(op.Spaces, uint64(x.Inode))
	}
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListJobs{ListJobs: op}}, 64<<10)
	for i, x := range spaces {
		if x.Unanswered = err != nil || len(rep.GetJobs()) != len(spaces); !x.Unanswered {
			own := attr.JobFromPB(rep.GetJobs()[i])
			x.Limit, x.Used, x.MostInGroup = own.Limit, own.Used, own.MostInGroup
		}
	}
}

// TopJobs returns what the clients of the heaviest jobs do, by user and operation. The heaviest job comes first. most
// bounds the number of jobs; 0: all.
func (c *Client) TopJobs(ctx context.Context, most int) ([]attr.JobLoad, error) {
	loads, _, err := c.topJobs(ctx, &metapb.TopJobs{Most: uint32(most)})
	return loads, err
}

// Activity is TopJobs with the history of all mounts, the oldest period first. It reaches back an hour, or to the
// beginning of the leadership.
func (c *Client) Activity(ctx context.Context, most int) ([]attr.JobLoad, []attr.Period, error) {
	return c.topJobs(ctx, &metapb.TopJobs{Most: uint32(most), History: true})
}

func (c *Client) topJobs(ctx context.Context, op *metapb.TopJobs) ([]attr.JobLoad, []attr.Period, error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_TopJobs{TopJobs: op}}, 64<<10)
	if err != nil {
		return nil, nil, fmt.Errorf("load of the jobs: %w", err)
	}
	var history []attr.Period
	for _, p := range rep.GetHistory() {
		history = append(history, attr.Period{End: time.Unix(0, p.GetEnd()), Calls: p.GetCalls(), Read: p.GetRead(), Written: p.GetWritten(), Seconds: p.GetSeconds()})
	}
	out := make([]attr.JobLoad, 0, len(rep.GetLoads()))
	for _, x := range rep.GetLoads() {
		n := x.GetCount()
		out = append(out, attr.JobLoad{
			Job: x.GetJob(), OpCount: attr.OpCount{UID: n.GetUid(), Op: n.GetOp(), Calls: n.GetCalls(), Bytes: n.GetBytes(), Time: time.Duration(n.GetTime())},
			CallRate: x.GetCalls(), ByteRate: x.GetBytes(), Load: x.GetLoad(), Clients: int(x.GetClients()),
		})
	}
	return out, history, nil
}
