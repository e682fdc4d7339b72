package replica

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

type clientRequest struct{ transport.Request }

func (clientRequest) Peer() transport.Peer { return transport.Peer{Node: "node7", Role: rfs.KeyClient} }

// clientListener returns an address at which the leader serves all peers as if they had a client's key.
func (c *cluster) clientListener() transport.Addr {
	listenAddr := c.Addr(fmt.Sprint("listener-", rfs.NewUUID()))
	leader, l := c.Replicas[c.Leader()].R, c.Listen(listenAddr)
	ctx, cancel := context.WithCancel(context.Background())
	tr, served := c.Transport("listener"), make(chan error)
	go func() {
		served <- tr.Serve(ctx, l, transport.HandlerFunc(func(ctx context.Context, r transport.Request) { leader.ServeRPC(ctx, clientRequest{r}) }))
	}()
	c.T.Cleanup(func() {
		cancel()
		<-served
	})
	return listenAddr
}

// asker returns a function that sends messages to the leader with a client's key.
func (c *cluster) asker() func(proto.Message) (*metapb.Response, error) {
	conn := metatest.Must[transport.Conn](c.T)(c.Transport("asker").Dial(c.Ctx(), c.clientListener()))
	c.T.Cleanup(func() { conn.Close() })
	seq := uint64(0)
	return func(m proto.Message) (*metapb.Response, error) {
		op, rep := wire.OpEvents, new(metapb.Response)
		if req, ok := m.(*metapb.Request); ok {
			op, req.Version = wire.OpMeta, uint32(placement.Newest)
			if seq++; req.GetCommand() != nil {
				req.GetCommand().Seq = seq
			}
		}
		st, err := metapb.Exchange(c.Ctx(), conn, c.Arena, op, m, rep, 0)
		metatest.OK(c.T, err)
		return rep, metapb.Error(op, st, rep)
	}
}

func TestASessionBelongsToItsOpener(t *testing.T) { synctest.Test(t, testASessionBelongsToItsOpener) }

func testASessionBelongsToItsOpener(t *testing.T) {
	c := began(t, 3, func(o *Options) { o.SessionLease = metatest.Patience * 10 })
	const owner, other = 1001, 2001
	open := &metapb.Command{Nonce: owner, Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{}}}
	id := metatest.Must[*metapb.Response](t)(c.asker()(command(open))).GetSession()
	c.Stop(c.Leader())
	ask := c.asker()
	end := func(nonce uint64, ids ...uint32) proto.Message {
		return command(&metapb.Command{Nonce: nonce, Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: ids}}})
	}
	uses := func(nonce uint64) []proto.Message {
		return []proto.Message{
			command(&metapb.Command{Nonce: nonce, Session: id, Op: &metapb.Command_Close{Close: &metapb.Close{}}}),
			query(&metapb.Query{Nonce: nonce, Session: id, Op: &metapb.Query_EventDone{EventDone: &metapb.EventDone{}}}),
			&metapb.EventsRequest{Nonce: nonce, Session: id, Version: uint32(placement.Newest)},
			end(nonce, id),
		}
	}
	wait := &metapb.Request{Kind: &metapb.Request_Wait{Wait: &metapb.LockWait{Session: id, Nonce: other}}}
	for _, m := range append(append(uses(other), uses(0)...), wait) {
		if _, err := ask(m); !errors.Is(err, rfs.ErrPermission) {
			t.Errorf("%v of another client: %v", m, err)
		}
	}
	if _, err := ask(end(other, id+1)); !errors.Is(err, rfs.ErrSessionLost) {
		t.Errorf("the end of a session that is still to begin: %v", err)
	}
	for _, m := range uses(owner) {
		if _, err := ask(m); err != nil {
			t.Errorf("%v of the owner: %v", m, err)
		}
	}
	if _, err := ask(uses(owner)[0]); !errors.Is(err, rfs.ErrSessionLost) {
		t.Errorf("a command after the end: %v", err)
	}
}

// The client proves its session in all that it sends.
func TestASessionWithAClientsKey(t *testing.T) { synctest.Test(t, testASessionWithAClientsKey) }

func testASessionWithAClientsKey(t *testing.T) {
	c := began(t, 1, nil)
	listenAddr := c.clientListener()
	cl := metatest.Must[*session.Client](t)(session.NewClient(session.Config{Replicas: []transport.Addr{listenAddr}, Transport: c.Transport("client"), Arena: c.Arena}))
	metatest.Must[rfs.SessionID](t)(cl.OpenSession(c.Ctx(), "test", attr.Events{}))
	f := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.Must[[]attr.Opener](t)(cl.Openers(c.Ctx(), f.Attr.Inode))
	// It waits for a recall.
	metatest.Must[attr.OpenResult](t)(c.session(attr.Events{}).Open(c.Ctx(), f.Attr.Inode, attr.OpenWrite))
	if cl.Session() == 0 {
		t.Error("the session has ended")
	}
	metatest.OK(t, cl.Close(c.Ctx()))
}
