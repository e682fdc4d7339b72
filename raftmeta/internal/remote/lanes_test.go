package remote

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/fair"
	"rfs/raftmeta/metapb"
)

// A crowd is callers that all want a turn in one lane.
type crowd struct {
	lanes    lanes
	underWay chan *lane
}

func (c *crowd) add(ctx context.Context, callers int) {
	for range callers {
		go func() {
			if l := c.lanes.enter(ctx, laneKey{}); l != nil {
				c.underWay <- l
			}
		}()
	}
	synctest.Wait()
}

// roundTrip answers the requests that are under way. Each caller then wants another turn.
func (c *crowd) roundTrip(ctx context.Context, o outcome) (underWay int) {
	for range len(c.underWay) {
		c.lanes.leave(<-c.underWay, o)
		c.add(ctx, 1)
	}
	return len(c.underWay)
}

func TestALaneFollowsTheAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := &crowd{underWay: make(chan *lane, 64)}, t.Context()
		c.add(ctx, 64)
		for i, step := range []struct {
			o    outcome
			want int
		}{
			{prompt, 64}, {delayed, 32}, {unknown, 32}, {delayed, 16}, {delayed, 8}, {delayed, 4}, {delayed, 2},
			{delayed, 1}, {delayed, 1}, {prompt, 1}, {prompt, 2}, {prompt, 3}, {prompt, 4}, {prompt, 6}, {prompt, 9},
		} {
			if got := c.roundTrip(ctx, step.o); got < step.want-1 || got > step.want || got == 0 {
				t.Fatalf("round trip %d: %d requests are under way, want %d", i, got, step.want)
			}
		}
	})
}

func TestAnIdleLaneOpensAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := &crowd{underWay: make(chan *lane, 8)}, t.Context()
		c.add(ctx, 1)
		c.lanes.leave(<-c.underWay, delayed)
		time.Sleep(laneMemory + time.Second)
		if c.add(ctx, 8); len(c.underWay) != 8 {
			t.Errorf("%d of 8 requests are under way", len(c.underWay))
		}
	})
}

// One slow request fills a narrow lane. Requests that the leader would let overtake it get their turns, too.
func TestWhatPassesAFullLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		defer s.Close()
		command := func(cmd *metapb.Command) *metapb.Request {
			cmd.Session = 1
			return &metapb.Request{Kind: &metapb.Request_Command{Command: cmd}}
		}
		unlink := command(&metapb.Command{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Name: []byte("a")}}})
		open := command(&metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: 2}}})
		reserve := command(&metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{}}})
		passes := func(k fair.Key, r *metapb.Request, blocked bool) bool {
			ctx, cancel := context.WithTimeout(fair.With(t.Context(), k), time.Second)
			defer cancel()
			return s.takeTurn(ctx, r, blocked).entered
		}
		for _, r := range []*metapb.Request{unlink, open, reserve} {
			s.takeTurn(t.Context(), r, false).end(delayed)
			if !passes(fair.Key{}, r, false) || passes(fair.Key{}, r, false) {
				t.Errorf("%v: want room for exactly one", r)
			}
		}
		if !passes(fair.Key{User: 1}, open, false) || !passes(fair.Key{}, open, true) {
			t.Error("another user's request, or one that waits for a recall, did not pass")
		}
	})
}
