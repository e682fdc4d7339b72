package load

import (
	"context"
	"fmt"
	"time"

	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	probeLen  = 1 << 20 // a full shard
	pairDepth = 16      // calls under way to one server
	allDepth  = 64      // calls under way to all servers together
)

// tasks returns the tasks of a phase that measures the cluster without the mount.
func (c *cluster) tasks(ctx context.Context, p *Phase, node int) (tasks []task, err error) {
	switch p.Kind {
	case Disk:
		return c.diskTasks(p, node), nil
	case Lookup, Command:
		return c.metaTasks(ctx, p)
	}
	var targets []int
	for i, t := range c.Targets {
		if p.Partners == nil || t.Server == p.Partners[node] {
			targets = append(targets, i)
		}
	}
	depth := allDepth
	switch {
	case len(targets) == 0:
		return nil, nil
	case p.Kind == RoundTrip:
		depth = p.Ranks
	case p.Partners != nil:
		depth = pairDepth
	}
	for lane := range depth {
		t, err := c.networkTask(ctx, p.Kind, targets, mix(uint64(node*depth+lane)))
		if err != nil {
			return tasks, err
		}
		tasks = append(tasks, t)
	}
	return tasks, nil
}

// networkTask calls the targets at random, as the stripes of many files do.
func (c *cluster) networkTask(ctx context.Context, kind Kind, targets []int, seed uint64) (t task, err error) {
	var src, dst transport.Buf
	var n int64
	if kind != RoundTrip {
		if src, err = c.network.Arena.Get(ctx, probeLen); err != nil {
			return t, err
		}
		if n, t.release = probeLen, src.Release; kind == Receive {
			src, dst = nil, src
		}
	}
	t.step = func(ctx context.Context, i int64) (ops, bytes int64, err error) {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		_, err = c.probe(ctx, targets[mix(seed+uint64(i))%uint64(len(targets))], 0, src, dst)
		return 1, n, err
	}
	return t, nil
}

// diskTasks returns a task for each target that is assigned to this node. A disk error ends only that disk's task.
func (c *cluster) diskTasks(p *Phase, node int) (tasks []task) {
	c.disks = nil
	for i := node; i < len(p.Targets); i += p.Nodes {
		c.disks = append(c.disks, DiskSample{Target: p.Targets[i]})
	}
	for i := range c.disks {
		d := &c.disks[i]
		tasks = append(tasks, task{step: func(ctx context.Context, _ int64) (ops, bytes int64, err error) {
			ctx, cancel := context.WithTimeout(ctx, callLimit)
			defer cancel()
			hdr, err := c.probe(ctx, d.Target, wire.FlagDisk, nil, nil)
			var r wire.ProbeReply
			if err == nil {
				r, err = wire.DecodeProbeReply(hdr)
			}
			if err != nil {
				d.Error = err.Error()
				return 0, 0, errLast
			}
			d.Bytes, d.Write, d.Read = d.Bytes+r.Bytes, d.Write+r.Write, d.Read+r.Read
			return 1, r.Bytes, nil
		}})
	}
	return tasks
}

// probe calls a target. Like a client it waits while the target is fenced, as during an election, but only until ctx
// ends.
func (c *cluster) probe(ctx context.Context, target int, flags uint8, src, dst transport.Buf) ([]byte, error) {
	t := &c.Targets[target]
	hdr := wire.AppendCommon(nil, &wire.Common{Target: t.ID, Flags: flags})
	rep, err := c.lines[t.Server].Call(ctx, wire.OpProbe, hdr, src, dst)
	for err == nil && rep.Status == wire.StatusUnavailable && pause.For(ctx, 100*time.Millisecond) {
		rep, err = c.lines[t.Server].Call(ctx, wire.OpProbe, hdr, src, dst)
	}
	switch {
	case err != nil:
	case rep.Status == wire.StatusOK:
		return rep.Header, nil
	// An older release answers an unknown operation with StatusPermission if the caller has a client key.
	case rep.Status == wire.StatusUnknownOp || rep.Status == wire.StatusPermission:
		return nil, fmt.Errorf("server %s has an older release of rfsd, which cannot be probed: upgrade it", c.Servers[t.Server])
	default:
		err = &transport.StatusError{Op: wire.OpProbe, Status: rep.Status}
	}
	return nil, fmt.Errorf("target %s: %w", t.Name, err)
}

// metaTasks return tasks that look up the node's directory, or change its mtime. No delegation serves them: each call
// reaches the service.
func (c *cluster) metaTasks(ctx context.Context, p *Phase) (tasks []task, err error) {
	// The session is opened only after the Lookup phase, because it could cache lookups.
	if p.Kind == Command && c.session == nil {
		limited, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		if c.session, err = c.conn.Files(limited); err != nil {
			return nil, err
		}
	}
	step := func(ctx context.Context, i int64) (ops, bytes int64, err error) {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		if p.Kind == Lookup {
			_, err = c.conn.Meta.Lookup(ctx, c.run, c.name)
		} else {
			_, err = c.conn.Meta.Setattr(ctx, c.own, attr.SetAttr{Mtime: &i})
		}
		return 1, 0, err
	}
	for range p.Ranks {
		tasks = append(tasks, task{step: step})
	}
	return tasks, nil
}
