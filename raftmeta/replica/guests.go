package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/group"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// guests are a host's replicas of further groups. They share the address and the directory of its replica of the first
// group, which need not be a member of that group:
//
//	DIR            the store of the first group
//	DIR/group-3    the store of group 3
//
// An Init makes a guest. The host deletes it once its group has removed it, or the cluster has removed its group.
type guests struct {
	opts Options
	ctx  context.Context // ends with close
	stop context.CancelFunc
	wg   sync.WaitGroup

	turn    chan struct{} // capacity 1; held while a store is opened or deleted, and guards tending
	tending bool
	all     atomic.Pointer[map[uint32]guest] // replaced and never changed
}

// A guest is a replica, or the reason why its store does not open.
type guest struct {
	*Replica
	err error
}

func (g guest) isDamaged() bool { return g.Replica != nil && errors.Is(g.Err(), ErrDamaged) }

// tendTicks is how many ticks lie between two looks at the table of groups.
const tendTicks = 50

// StoreDir returns the directory of a Raft group's store on a host whose Options.Dir is dir.
func StoreDir(dir string, number uint32) string {
	if number == 0 {
		return dir
	}
	return filepath.Join(dir, fmt.Sprint(group.GuestPrefix, number))
}

// discardedDir is where a store goes to be deleted, so that a crash leaves no half of one.
const discardedDir = group.GuestPrefix + "discarded"

func openGuests(opts Options) *guests {
	gs := &guests{opts: opts, turn: make(chan struct{}, 1)}
	gs.ctx, gs.stop = context.WithCancel(context.Background())
	gs.all.Store(&map[uint32]guest{})
	names, _ := opts.FS.List(opts.Dir) // the first store has just been opened there
	slices.Sort(names)
	for _, name := range names {
		var number uint32
		if _, err := fmt.Sscanf(name, group.GuestPrefix+"%d", &number); err == nil && name == StoreDir("", number) {
			gs.open(gs.ctx, number)
		}
	}
	return gs
}

// inTurn calls f unless ctx or the host ends first.
func (gs *guests) inTurn(ctx context.Context, f func(all map[uint32]guest)) {
	select {
	case gs.turn <- struct{}{}:
		defer func() { <-gs.turn }()
	case <-ctx.Done():
		return
	}
	if gs.ctx.Err() == nil {
		all := maps.Clone(*gs.all.Load())
		f(all)
		gs.all.Store(&all)
	}
}

// open opens the replica of a group unless it runs, and makes its store if there is none.
func (gs *guests) open(ctx context.Context, number uint32) {
	gs.inTurn(ctx, func(all map[uint32]guest) {
		was := all[number]
		if was.isDamaged() {
			_ = was.Close() // it has logged the damage
		} else if was.Replica != nil {
			return
		}
		o := gs.opts
		o.number, o.Join, o.Dir, o.Logger = number, false, StoreDir(o.Dir, number), o.Logger.With("group", number)
		o.CacheBytes = 0 // a host may have dozens
		r, err := open(o)
		if all[number] = (guest{r, err}); err != nil && was.err == nil {
			o.Logger.Error("metadata replica is not served; rfsd keeps trying to open it", "dir", o.Dir, "err", err)
		}
		if !gs.tending {
			gs.tending = true
			gs.wg.Go(gs.tend)
		}
	})
}

// serve passes a request on to the replica of a group.
func (gs *guests) serve(ctx context.Context, number uint32, req transport.Request) {
	if r := (*gs.all.Load())[number].Replica; r != nil && req.Op() != wire.OpAdmin {
		r.ServeRPC(ctx, req)
	} else if rep := gs.answerFor(ctx, number, req); rep != nil {
		_ = metapb.Reply(ctx, req, gs.opts.Arena, wire.Status(rep.GetStatus()), rep) // the peer has gone
	} else if r := (*gs.all.Load())[number].Replica; r != nil {
		r.ServeRPC(ctx, req)
	} else {
		_ = req.Reply(wire.StatusUnavailable, nil, nil, 0)
	}
}

// answerFor answers a request in the place of a replica that the host lacks. It makes the replica for an Init, and
// returns nil if that should answer.
func (gs *guests) answerFor(ctx context.Context, number uint32, req transport.Request) *metapb.Response {
	m := new(metapb.AdminRequest)
	if req.Op() == wire.OpAdmin && req.PayloadLen() == 0 {
		err := metapb.Receive(ctx, req, gs.opts.Arena, m)
		if err == nil {
			err = permitted(req.Peer(), m)
		}
		if err != nil {
			return group.Malformed(err)
		}
	}
	if m.GetInit() != nil {
		gs.open(ctx, number)
	}
	switch g := (*gs.all.Load())[number]; {
	case g.Replica != nil && m.GetInit() != nil && len(m.GetInit().GetMembers()) == 0:
		return &metapb.Response{}
	case g.Replica != nil:
		return nil
	case g.err != nil:
		return metapb.Refuse(wire.StatusUnavailable, "%v", g.err)
	case m.GetStatus() != nil && !m.GetStatus().GetLeader():
		return &metapb.Response{Replica: &metapb.ReplicaStatus{
			Role: "uninitialized", Version: uint32(gs.opts.newest), Addr: attr.AddrToPB(gs.opts.Addr), Domain: gs.opts.Domain,
		}}
	}
	return metapb.Refuse(wire.StatusUnavailable, "it has no replica of group %d: `rfs meta remove --group %[1]d ID`, then `rfs meta add --group %[1]d %s`",
		number, gs.opts.Addr.Address)
}

// tend opens the stores that did not open or that damage has stopped, and deletes those that are no longer needed.
func (gs *guests) tend() {
	o := &gs.opts
	first := remote.New(remote.Config{Replicas: o.First, Transport: o.Transport, Arena: o.Arena, Log: o.Logger})
	defer first.Close()
	for pause.For(gs.ctx, tendTicks*o.Tick) {
		ctx, cancel := context.WithTimeout(gs.ctx, remote.FirstAttempt)
		table, _ := first.Table(ctx) // without it, no group counts as removed
		cancel()
		all := *gs.all.Load()
		for _, number := range slices.Sorted(maps.Keys(all)) {
			if r := all[number].Replica; table.Find(number).GetState() == grouppb.Group_REMOVED || r != nil && r.group.IsRemoved() {
				gs.discard(number)
			} else if r == nil || all[number].isDamaged() {
				gs.open(gs.ctx, number)
			}
		}
	}
}

func (gs *guests) discard(number uint32) {
	gs.inTurn(gs.ctx, func(all map[uint32]guest) {
		if r := all[number].Replica; r != nil {
			_ = r.Close() // nothing in its store is needed
		}
		delete(all, number)
		fs, dir := gs.opts.FS, gs.opts.Dir
		discarded := fs.PathJoin(dir, discardedDir)
		err := errors.Join(fs.RemoveAll(discarded), fs.Rename(StoreDir(dir, number), discarded), fs.RemoveAll(discarded))
		gs.opts.Logger.Info("the replica of a metadata group is deleted", "group", number, "err", err)
	})
}

// close does nothing if gs is nil.
func (gs *guests) close() error {
	if gs == nil {
		return nil
	}
	gs.stop()
	gs.turn <- struct{}{}
	<-gs.turn // nobody opens a store from now on
	gs.wg.Wait()
	return parallel.Each(slices.Collect(maps.Values(*gs.all.Load())), route.MaxGroups, func(g guest) error {
		if g.Replica == nil {
			return nil
		}
		return g.Close()
	})
}

// Guests returns this host's replicas of further groups, by the numbers of these.
func (r *Replica) Guests() map[uint32]*Replica {
	all := map[uint32]*Replica{}
	for number, g := range *r.guests.all.Load() {
		if g.Replica != nil {
			all[number] = g.Replica
		}
	}
	return all
}
