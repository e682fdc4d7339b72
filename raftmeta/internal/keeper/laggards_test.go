package keeper

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/lag"
	"rfs/internal/simnet"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/wire"
)

// probeTimes is how long the probes of a link and a disk take.
type probeTimes struct{ link, disk time.Duration }

// A probedConn answers probes.
type probedConn struct {
	transport.Conn
	suspect     rfs.TargetID
	own, others probeTimes
	busyUntil   time.Time // of the suspect's disk
}

func (*probedConn) Close() error          { return nil }
func (*probedConn) Done() <-chan struct{} { return nil }

func (c *probedConn) Call(ctx context.Context, _ wire.Op, hdr []byte, _, _ transport.Buf) (transport.Reply, error) {
	to, err := wire.DecodeCommon(hdr)
	took := c.others
	if to.Target == c.suspect {
		took = c.own
	}
	if to.Flags&wire.FlagDisk != 0 && took.disk > callTime {
		if time.Now().Before(c.busyUntil) {
			return transport.Reply{Status: wire.StatusUnavailable}, nil
		}
		c.busyUntil, took.link = time.Now().Add(took.disk), took.disk
	}
	if pause.For(ctx, took.link); err == nil {
		err = ctx.Err()
	}
	return transport.Reply{Header: wire.AppendProbeReply(nil, wire.ProbeReply{Bytes: 1 << 20, Write: took.disk})}, err
}

// Five hosts wait for one target. Only the leader's own probes get it set aside.
func TestWhichLaggardIsSetAside(t *testing.T) {
	const ms = time.Millisecond
	well, slowDisk, slowLink := probeTimes{ms, ms}, probeTimes{ms, 500 * ms}, probeTimes{500 * ms, ms}
	for name, x := range map[string]struct {
		own, others     probeTimes
		pace            uint32
		degraded, aside bool
	}{
		"a slow disk":             {slowDisk, well, 5, false, true},
		"a crawling disk":         {probeTimes{ms, 8 * time.Second}, well, 1, false, true},
		"a slow link":             {slowLink, well, 5, false, true},
		"a busy disk":             {slowDisk, well, 100, false, false},
		"a busy link":             {slowLink, well, 2000, false, false},
		"all disks are slow":      {slowDisk, slowDisk, 5, false, false},
		"the leader's link":       {slowLink, slowLink, 5, false, false},
		"the clients are sick":    {well, well, 5, false, false},
		"the last protection too": {slowDisk, well, 5, true, false},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			r := newIdleRig(t)
			memory := metatest.Must[*arena.Arena](t)(arena.New(arena.Config{Bytes: 64 << 20}))
			defer func() { metatest.OK(t, memory.Close()) }()
			id := r.target(0)
			r.term.Arena, r.conn = memory, &probedConn{suspect: id, own: x.own, others: x.others}
			r.moveToOwnNode(id)
			if x.degraded {
				r.Targets.Down(t.Context(), "test", r.target(1))
			}
			reports := metatest.Must[[]byte](t)(json.Marshal([]lag.Report{{Target: id, Wait: time.Second, Usual: ms}}))
			for i := range 5 {
				op := &metapb.OpenSession{Name: fmt.Sprint("node", i, ":1")}
				by := r.must(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: op}}).GetSession()
				go func() {
					for pause.For(t.Context(), time.Second) {
						r.Laggards.Reported(reports, rfs.SessionID(by))
						r.Heartbeat(t.Context(), &metapb.Heartbeat{Targets: []*metapb.TargetReport{{Target: id[:], Pace: x.pace}}})
					}
				}()
			}
			for range 200 { // beyond its time
				time.Sleep(r.Laggards.pass().least)
			}
			m := r.st.Map()
			if why := r.Barred(t.Context(), id, m.Target(id).Node); m.IsUp(id) == x.aside || (why != "") != x.aside {
				t.Errorf("it is up: %v, and barred for %q", m.IsUp(id), why)
			}
			if named := r.Laggards.Findings(); (named == nil) != x.aside {
				t.Errorf("the status gets %s", named)
			}
		})
	}
}

// Some hosts wait for 10 s, while the target is idle and its link is quick.
func TestWhichMissedNodeIsSetAside(t *testing.T) {
	for name, x := range map[string]struct {
		hosts, rounds int
		late          int // rounds before the last host reports
		hangs, aside  bool
	}{
		"three hosts miss it":        {3, 20, 0, false, true},
		"the third is heard late":    {3, 20, 2, false, true},
		"two hosts miss it":          {2, 20, 0, false, false},
		"the stall is over":          {3, 2, 0, false, false},
		"an old probe of it is hung": {3, 20, 0, true, false},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			r := newIdleRig(t)
			memory := metatest.Must[*arena.Arena](t)(arena.New(arena.Config{Bytes: 64 << 20}))
			defer func() { metatest.OK(t, memory.Close()) }()
			id, well := r.target(0), probeTimes{time.Millisecond, time.Millisecond}
			conn := &probedConn{suspect: id, own: well, others: well}
			if x.hangs {
				conn.own.disk, conn.busyUntil = time.Hour, time.Now().Add(time.Hour)
			}
			r.term.Arena, r.conn = memory, conn
			r.moveToOwnNode(id)
			reports := metatest.Must[[]byte](t)(json.Marshal([]lag.Report{{Target: id, Wait: 10 * time.Second, Usual: time.Millisecond}}))
			for i := range x.hosts {
				op := &metapb.OpenSession{Name: fmt.Sprint("node", i, ":1")}
				by := r.must(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: op}}).GetSession()
				go func() {
					for round := 0; pause.For(t.Context(), lag.Round); round++ {
						if r.beat(0, 0); round < x.rounds && (i+1 < x.hosts || round >= x.late) {
							r.Laggards.Reported(reports, rfs.SessionID(by))
						}
					}
				}()
			}
			for began := time.Now(); time.Since(began) < 14*time.Second; {
				time.Sleep(r.Laggards.pass().least)
			}
			if up := r.st.Map().IsUp(id); up == x.aside || r.Laggards.Suspects(r.st.Map().Target(id).Node) != (x.rounds > 2) {
				t.Errorf("it is up: %v, or its replica is wrongly suspected or trusted", up)
			}
		})
	}
}

func (r *rig) moveToOwnNode(id rfs.TargetID) {
	own := rfs.NodeID{2}
	n := &metapb.RegisterNode{Id: own[:], Name: "own", Addr: &metapb.Addr{Network: "unix", Address: "own"}}
	r.must(&metapb.Command{Op: &metapb.Command_RegisterNode{RegisterNode: n}})
	t := &metapb.RegisterTarget{Id: id[:], Node: own[:], Name: "t", Capacity: 1 << 40, Clean: true}
	r.must(&metapb.Command{Op: &metapb.Command_RegisterTarget{RegisterTarget: t}})
}
