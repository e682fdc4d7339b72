package mountd

import (
	"context"
	"errors"
	"fmt"
	"net"

	"rfs/internal/cli"
	"rfs/internal/handover"
	"rfs/internal/version"
	"rfs/mount"
	"rfs/raftmeta/attr"
)

// TakeOver is Serve for a process that a mount has started with TakeOverFlag.
func TakeOver(ctx context.Context, r Request) error {
	conn, err := handover.Conn(3)
	if err != nil {
		return cli.Usage("mount --%s is for a mount's own use: run `rfs mount --upgrade`", TakeOverFlag)
	}
	p := newProcess(r)
	defer p.close()
	if err = p.takeOver(ctx, conn); err == nil {
		p.listen()
	}
	_ = handover.Send(context.WithoutCancel(ctx), conn, handover.Answer{Error: handover.Text(err)}, nil) // it may be gone
	if _ = conn.Close(); err != nil {
		return err
	}
	return p.serve(p.endWithStandIn(ctx))
}

func (p *process) takeOver(ctx context.Context, conn *net.UnixConn) error {
	fds, err := handover.Receive(ctx, conn, &p.offer)
	if err == nil && p.offer.End != 0 {
		p.end, err = handover.Listener(fds.Get(p.offer.End))
	}
	if err == nil && p.offer.StandIn != 0 {
		p.standIn, err = handover.Conn(fds.Get(p.offer.StandIn))
	}
	if err == nil {
		err = p.configure()
	}
	if err == nil {
		err = p.reconnect(ctx)
	}
	if err != nil {
		return err
	}
	joined := handover.Answer{Version: version.Get().String(), Session: p.fs.Session(), Nonce: p.fs.Cluster.Meta.Nonce()}
	if err = handover.Send(ctx, conn, joined, nil); err == nil {
		p.m, err = mount.TakeOver(ctx, p.mountConfig(), conn)
	}
	if err != nil {
		return errors.Join(err, p.fs.End())
	}
	if err := p.serveMetrics(); err != nil {
		p.log.Warn("the mount serves no metrics", "err", err)
	}
	return nil
}

// reconnect is connect for a successor, whose configuration may have changed.
func (p *process) reconnect(ctx context.Context) error {
	root, err := p.connect(ctx)
	if err != nil {
		return err
	}
	switch _, shown := attr.SnapshotOf(p.offer.Root); {
	case p.fs.Map().ClusterID != p.offer.Cluster:
		err = fmt.Errorf("the configuration now leads to cluster %v, and the mount shows %v: correct it", p.fs.Map().ClusterID, p.offer.Cluster)
	case root != shown:
		err = fmt.Errorf("the space of job %s has ended", p.Job)
	default:
		return nil
	}
	err, p.fs = errors.Join(err, p.fs.End()), nil
	return err
}
