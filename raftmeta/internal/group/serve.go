package group

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file serves the requests of other replicas.

// ServeRaft hands the messages of another replica to the loop. The reply carries the messages for that replica.
func (g *Group) ServeRaft(ctx context.Context, req transport.Request, b *metapb.RaftBatch) *metapb.Response {
	if rep := g.admit(ctx, b.GetCluster(), b.GetFrom(), b.GetTo(), b.GetFromAddr()); rep != nil {
		return rep
	}
	if p := g.peers.get(b.GetFrom()); p != nil {
		if rep := g.refuseCopy(ctx, req, p, b.GetRun()); rep != nil {
			return rep
		}
		p.heardVersion(b.GetVersion())
	}
	if rep := g.RefuseOld(b.GetVersion(), fmt.Sprint("the metadata replica ", b.GetFrom()), "rfsd"); rep != nil {
		return rep
	}
	if b.GetRead() {
		return g.serveIndex(ctx)
	}
	g.awaitLag(ctx)
	g.heardLog(b)
	d := &delivery{from: b.GetFrom(), back: make(chan [][]byte, 1)}
	switch err := g.arrived(ctx, d, b.GetTo(), b.GetMessages()); {
	case ctx.Err() != nil:
		return metapb.Refused(wire.StatusCancelled)
	case err != nil:
		return Malformed(err)
	}
	select {
	case msgs := <-d.back:
		return &metapb.Response{Messages: msgs, Version: uint32(g.cfg.Version), Room: g.disk.report()}
	case <-ctx.Done():
		return metapb.Refused(wire.StatusCancelled)
	case <-g.done:
		return metapb.Refused(wire.StatusUnavailable)
	}
}

// admit checks the sender and the receiver of a replica's message. A replica that belongs to no cluster may take the
// identity that the message gives it.
func (g *Group) admit(ctx context.Context, cluster []byte, from, to uint64, addr *metapb.Addr) *metapb.Response {
	if len(cluster) != 16 || from == 0 || to == 0 {
		return metapb.Refuse(wire.StatusBadRequest, "a replica's message without cluster, sender or receiver")
	}
	if g.abstains(from, addr) {
		return metapb.Refuse(wire.StatusUnavailable, "%s", g.ailment())
	}
	if g.self.Load() == nil {
		if rep := g.join(ctx, identity{attr.UUIDFrom(cluster), to}, from, attr.AddrFromPB(addr)); rep != nil {
			return rep
		}
	}
	self := g.self.Load()
	if rep := g.OtherCluster(cluster); rep != nil {
		return rep
	}
	now := g.latest.Load()
	known := now.member(from) != nil
	if !known && from < now.NextMember {
		return metapb.Refuse(wire.StatusGone, "replica %d was removed from the cluster", from)
	}
	if to != self.id {
		return metapb.Refuse(wire.StatusPermission, "this is replica %d, not %d", self.id, to)
	}
	if !known {
		g.hintPeer(from, attr.AddrFromPB(addr))
	}
	return nil
}

// OtherCluster returns a refusal if a request names another cluster, else nil.
func (g *Group) OtherCluster(cluster []byte) *metapb.Response {
	self := g.self.Load()
	if len(cluster) == 0 || self == nil || attr.UUIDFrom(cluster) == self.cluster {
		return nil
	}
	return metapb.Refuse(wire.StatusPermission, "this replica is of cluster %v, the request for %v", self.cluster, attr.UUIDFrom(cluster))
}

// RefuseOld returns a refusal if the sender of a request does not understand the cluster's version, else nil. said is
// the sender's version.
func (g *Group) RefuseOld(said uint32, sender, program string) *metapb.Response {
	if attr.VersionFrom(said) >= g.cfg.Version {
		return nil // the cluster's version never exceeds this replica's
	}
	version := g.latest.Load().Version
	if attr.VersionFrom(said) >= version {
		return nil
	}
	return metapb.Refuse(wire.StatusPermission, "%s has a release of rfs that understands version %d of the cluster, which has version %d: upgrade %s on its host",
		sender, attr.VersionFrom(said), version, program)
}

// Malformed is the answer to a request that does not decode, or that its sender may not send.
func Malformed(err error) *metapb.Response {
	if errors.Is(err, rfs.ErrPermission) {
		return metapb.Refuse(wire.StatusPermission, "%v", err)
	}
	return metapb.Refuse(wire.StatusBadRequest, "the request does not decode: %v", err)
}

// ServeSnapshot receives a chunk of a snapshot.
func (g *Group) ServeSnapshot(ctx context.Context, req transport.Request) *metapb.Response {
	c := new(metapb.SnapshotChunk)
	if err := proto.Unmarshal(req.Header(), c); err != nil {
		return Malformed(err)
	}
	if rep := g.admit(ctx, c.GetCluster(), c.GetFrom(), c.GetTo(), c.GetFromAddr()); rep != nil {
		return rep
	}
	buf, err := g.cfg.Arena.Get(ctx, max(req.PayloadLen(), 1))
	if err != nil {
		return metapb.Refuse(wire.StatusUnavailable, "%v", err)
	}
	defer buf.Release()
	if err := req.Pull(ctx, buf, 0, req.PayloadLen()); err != nil {
		return metapb.Refuse(wire.StatusUnavailable, "%v", err)
	}
	m, no := g.receive(c, buf.Bytes()[:req.PayloadLen()])
	switch {
	case no != nil:
		return no
	case m == nil:
		return &metapb.Response{}
	}
	if !g.call(context.WithoutCancel(ctx), func() { err = g.stepSnapshot(m) }) {
		g.incoming.abandon()
		return metapb.Refused(wire.StatusUnavailable)
	}
	if err != nil {
		return metapb.Refuse(wire.StatusIO, "%v", err)
	}
	return &metapb.Response{}
}
