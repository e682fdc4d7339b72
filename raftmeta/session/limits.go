package session

import (
	"context"
	"fmt"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session/internal/limits"
)

// LimitJob sets how many requests to the metadata service and how many bytes the clients of a job may use each second,
// and returns the job's limit. A rate of nil stays as it is, and 0 lifts it. The limit ends with the job's space.
func (c *Client) LimitJob(ctx context.Context, job string, ops, bandwidth *int64) (attr.RateLimit, error) {
	if err := attr.CheckJobName(job); err != nil {
		return attr.RateLimit{}, err
	}
	l, err := c.limit(ctx, &metapb.RateLimit{Job: job, Ops: ops, Bandwidth: bandwidth})
	return l, failed(err, "limit job %s", job)
}

// LimitUser is LimitJob for all that a user does, in jobs and outside.
func (c *Client) LimitUser(ctx context.Context, uid uint32, ops, bandwidth *int64) (attr.RateLimit, error) {
	l, err := c.limit(ctx, &metapb.RateLimit{Uid: uid, Ops: ops, Bandwidth: bandwidth})
	return l, failed(err, "limit user %d", uid)
}

func (c *Client) limit(ctx context.Context, op *metapb.RateLimit) (l attr.RateLimit, err error) {
	if err := c.hasLimits(ctx); err != nil {
		return l, err
	}
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_SetLimit{SetLimit: op}})
	if len(rep.GetLimits()) > 0 {
		l = limitFromPB(rep.GetLimits()[0])
	}
	return l, err
}

// RateLimits returns the limits of all users, and then those of all jobs.
func (c *Client) RateLimits(ctx context.Context) ([]attr.RateLimit, error) {
	if err := c.hasLimits(ctx); err != nil {
		return nil, err
	}
	q := &metapb.Query{Op: &metapb.Query_ListLimits{ListLimits: &metapb.ListLimits{}}}
	rep, err := c.service.Query(ctx, q, 0)
	all := make([]attr.RateLimit, len(rep.GetLimits()))
	for i, x := range rep.GetLimits() {
		all[i] = limitFromPB(x)
	}
	return all, failed(err, "list the limits")
}

// hasLimits explains a cluster that is too old. A leader of an earlier release would only call the request malformed.
func (c *Client) hasLimits(ctx context.Context) error {
	m, err := c.RefreshMap(ctx)
	if err == nil && !m.Has(withLimits) {
		err = fmt.Errorf("limits need cluster version 8: %w: see `rfs cluster upgrade`", rfs.ErrUnsupported)
	}
	return err
}

func limitFromPB(x *metapb.RateLimit) attr.RateLimit {
	l := attr.RateLimit{Job: x.GetJob(), Ops: x.GetOps(), Bandwidth: x.GetBandwidth()}
	if l.Job == "" {
		l.UID = new(x.GetUid())
	}
	return l
}

// KeyOf returns for whom the calls of a context are made. Where the context does not say, it is the job of the session
// and its owner. KeyOf is meant for rfs's own client.
func (c *Client) KeyOf(ctx context.Context) fair.Key { return c.service.KeyOf(ctx) }

// ownKey returns the key of the session that rep has opened.
func ownKey(rep *metapb.Response) fair.Key {
	if all := rep.GetJobs(); len(all) > 0 {
		return fair.Key{User: fair.User(all[0].GetUid()), Job: fair.Job(all[0].GetLabel())}
	}
	return fair.Key{}
}

// OnLimits calls f with the session's parts of all limited bandwidths, at once and after each change. f must neither
// block nor change the slice. OnLimits is meant for rfs's own client.
func (c *Client) OnLimits(f func([]fair.Limit)) { c.limits.Watch(f) }

// IsLimited reports whether limits of requests and of bandwidth apply to the calls of a context. It is meant for rfs's
// own mount and gateway.
func (c *Client) IsLimited(ctx context.Context) (ops, bandwidth bool) {
	return c.limits.Covers(c.KeyOf(ctx))
}

// Debt reports whether the requests of a context are limited. await is nil unless they have run ahead of the limit. It
// waits until the limit has caught up but for ahead requests, or the context ends. Debt is meant for rfs's own mount.
func (c *Client) Debt(ctx context.Context) (await func(ahead int), limited bool) {
	return c.service.Debt(ctx)
}

func (c *Client) setLimits(all []*metapb.RateLimit) {
	ops, parts := limits.Split(all)
	c.groups.setLimited(ops)
	c.service.SetLimited(ops)
	c.limits.Set(ops, parts)
}
