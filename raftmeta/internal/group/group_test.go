package group

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/goleak"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// member is a replica of words.
type member struct {
	*Group
	words *words
	term  atomic.Uint64 // in which it leads; 0: it does not
}

// ServeRPC serves the requests of other replicas.
func (m *member) ServeRPC(ctx context.Context, req transport.Request) {
	if !m.Enter() {
		_ = req.Reply(wire.StatusUnavailable, nil, nil, 0)
		return
	}
	defer m.Leave()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.Context(), cancel)()
	var rep *metapb.Response
	batch := new(metapb.RaftBatch)
	switch op := req.Op(); {
	case op == wire.OpAdmin:
		rep = &metapb.Response{Replica: m.Status(ctx)}
		rep.Replica.Addr = attr.AddrToPB(m.cfg.Addr)
	case op == wire.OpSnapshot:
		rep = m.ServeSnapshot(ctx, req)
	case metapb.Receive(ctx, req, m.cfg.Arena, batch) == nil:
		rep = m.ServeRaft(ctx, req, batch)
	default:
		rep = metapb.Refused(wire.StatusBadRequest)
	}
	_ = metapb.Reply(ctx, req, m.cfg.Arena, wire.Status(rep.GetStatus()), rep)
}

type cluster struct{ *metatest.Cluster[*member] }

// found makes a group of n replicas whose logs keep 10 entries.
func found(t *testing.T, n int, options ...func(*Config)) *cluster {
	c := &cluster{}
	c.Cluster = metatest.NewCluster(t, func(s *metatest.Server[*member], tr transport.Transport, join bool) (_ *member, err error) {
		m := &member{}
		cfg := Config{
			Dir: "store", FS: s.FS, Addr: s.Addr, Transport: tr, Arena: c.Arena, Log: slog.New(slog.DiscardHandler), Join: join,
			Tick: 100 * time.Millisecond, LogEntries: 10, LogBytes: 1 << 20, Version: placement.Newest,
			Machine: func(db *pebble.DB) Machine { m.words = &words{db: db}; return m.words },
			Lead:    m.term.Store, Resign: func() { m.term.Store(0) },
		}
		for _, change := range options {
			change(&cfg)
		}
		if m.Group, err = Open(cfg); err == nil {
			m.Start()
		}
		return m, err
	}, func(m *member) bool { return m.term.Load() != 0 })
	var members []attr.Member
	for i := range n {
		members = append(members, attr.Member{ID: uint64(i + 1), Addr: c.Replicas[c.Add(false)].Addr})
	}
	for i, s := range c.Replicas {
		c.ok(s.R.Init(c.Ctx(), &metapb.Init{Cluster: metatest.ClusterID[:], Id: uint64(i + 1), Members: attr.MembersToPB(members)}))
	}
	return c
}

func (c *cluster) ok(rep *metapb.Response) *metapb.Response {
	c.T.Helper()
	metatest.OK(c.T, metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep))
	return rep
}

func (c *cluster) leader() *member { return c.Replicas[c.Leader()].R }

// say appends words, and returns the length of the list.
func (c *cluster) say(words ...string) (n int) {
	c.T.Helper()
	for _, w := range words {
		n = int(c.ok(c.leader().Propose(c.Ctx(), idOf(w), []byte(w))).GetOffset())
	}
	return n
}

// has waits until replica i has the words.
func (c *cluster) has(i int, words ...string) {
	c.T.Helper()
	c.Eventually(fmt.Sprint("words ", words, " on replica ", i), func() bool { return slices.Equal(c.Replicas[i].R.words.state().Words, words) })
}

// alphabet is longer than the logs.
var alphabet = strings.Split("abcdefghijklmnopqrstuvwxyz", "")

func TestCommandsOutliveTheirLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 3)
		if n := c.say("a", "b"); n != 2 {
			t.Errorf("the answer is %d", n)
		}
		first := c.Leader()
		old := c.Replicas[first].R
		term := old.term.Load()
		c.Stop(first)
		if old.term.Load() != 0 || c.leader().term.Load() <= term {
			t.Errorf("after term %d the old leader has term %d, and the new one %d", term, old.term.Load(), c.leader().term.Load())
		}
		c.say("c")
		c.Start(first, false)
		for i := range 3 {
			c.has(i, "a", "b", "c")
		}
	})
}

func TestAFollowerNamesTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 3)
		c.say("a")
		i := (c.Leader() + 1) % 3
		c.has(i, "a")
		synctest.Wait()
		follower := c.Replicas[i].R
		for _, rep := range []*metapb.Response{follower.Propose(c.Ctx(), idOf("b"), []byte("b")), follower.ConfirmRead(c.Ctx())} {
			if rep.GetStatus() != uint32(wire.StatusNotLeader) || rep.GetLeader() != c.leader().ID() {
				t.Errorf("a follower answers %v", rep)
			}
		}
	})
}

// A leader answers reads under its lease, and refuses reads and commands once it has lost its majority.
func TestALeaderWithoutMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 3)
		i, l := c.Leader(), c.leader()
		if no := l.ConfirmRead(c.Ctx()); no != nil || !l.HasLease() {
			t.Fatalf("a read is answered with %v, and leaves a lease: %v", no, l.HasLease())
		}
		c.Stop((i + 1) % 3)
		c.Stop((i + 2) % 3)
		time.Sleep(leaseTicks * l.cfg.Tick)
		for _, rep := range []*metapb.Response{l.ConfirmRead(c.Ctx()), l.Propose(c.Ctx(), idOf("a"), []byte("a"))} {
			if rep.GetStatus() != uint32(wire.StatusNotLeader) || l.term.Load() != 0 {
				t.Errorf("it answers %v in term %d", rep, l.term.Load())
			}
		}
	})
}

// A new member gets a snapshot, and goes on alone when the first one has been removed.
func TestAMemberIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 1)
		c.say(alphabet...)
		first, next := c.leader(), c.Add(true)
		if first.Stats().LogFirst <= attr.InitIndex+1 {
			t.Fatal("the log still has its first entry")
		}
		if rep := c.ok(first.AddMember(c.Ctx(), c.Replicas[next].Addr)); rep.GetMember() != 2 {
			t.Fatalf("the answer is %v", rep)
		}
		c.has(next, alphabet...)
		if p := first.Peer(2); !p.Answers || p.Version != placement.Newest || p.Refusal != "" {
			t.Errorf("the leader has heard %+v", p)
		}
		c.Eventually("next leader", func() bool {
			first.RemoveMember(c.Ctx(), 1) // it hands over
			return c.Replicas[next].R.term.Load() != 0
		})
		c.ok(c.leader().RemoveMember(c.Ctx(), 1))
		c.Eventually("removal", func() bool { return first.Status(c.Ctx()).GetRole() == "removed" })
		c.Stop(0)
		if n := c.say("more"); n != len(alphabet)+1 {
			t.Errorf("there are %d words", n)
		}
	})
}

func TestACommandOfALaterReleaseStopsTheReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := found(t, 1)
		l := c.leader()
		l.Propose(c.Ctx(), RequestID{}, []byte("from a later release"))
		<-l.Done()
		if err := c.Replicas[0].Stop(); !errors.Is(err, attr.ErrTooOld) || errors.Is(err, rfs.ErrCorrupt) {
			t.Errorf("it stopped with %v", err)
		}
		c.Replicas[0].Stop = func() error { return nil }
	})
}
