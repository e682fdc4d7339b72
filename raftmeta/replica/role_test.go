package replica

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

func command(c *metapb.Command) proto.Message {
	return &metapb.Request{Kind: &metapb.Request_Command{Command: c}}
}

func query(q *metapb.Query) proto.Message {
	return &metapb.Request{Kind: &metapb.Request_Query{Query: q}}
}

var (
	createJob = command(&metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{Name: "1"}}})
	endJob    = command(&metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Name: "1"}}})
	extendJob = command(&metapb.Command{Op: &metapb.Command_ExtendJob{ExtendJob: &metapb.ExtendJob{Name: "1"}}})
	topJobs   = query(&metapb.Query{Op: &metapb.Query_TopJobs{TopJobs: &metapb.TopJobs{}}})
	listJobs  = query(&metapb.Query{Op: &metapb.Query_ListJobs{ListJobs: &metapb.ListJobs{}}})
)

// A scheduler's key is for the spaces of jobs, and for reading the cluster's state. All other requests are refused,
// also those that a later version adds.
func TestWhatASchedulersKeyAllows(t *testing.T) {
	allowed := []proto.Message{
		createJob, endJob, extendJob, listJobs, topJobs, query(&metapb.Query{Op: &metapb.Query_GetMap{GetMap: &metapb.GetMap{}}}),
		query(&metapb.Query{Op: &metapb.Query_GetGroups{GetGroups: &metapb.GetGroups{}}}),
		&metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{}}},
	}
	may := func(m proto.Message) bool {
		err := permitted(transport.Peer{Role: rfs.KeyScheduler}, m)
		if err != nil && !errors.Is(err, rfs.ErrPermission) {
			t.Error(err)
		}
		return err == nil
	}
	for _, m := range allowed {
		if !may(m) {
			t.Errorf("%v is refused", m)
		}
	}
	each := func(m proto.Message, wrap func(proto.Message) proto.Message) (granted int) {
		op := m.ProtoReflect().Descriptor().Oneofs().Get(0)
		for i := range op.Fields().Len() {
			f, x := op.Fields().Get(i), m.ProtoReflect().New()
			x.Set(f, x.NewField(f))
			if may(wrap(x.Interface())) {
				granted++
			}
		}
		return granted
	}
	if n := each(&metapb.Command{}, func(m proto.Message) proto.Message { return command(m.(*metapb.Command)) }); n != 4 {
		t.Errorf("%d commands are allowed", n)
	}
	if n := each(&metapb.Query{}, func(m proto.Message) proto.Message { return query(m.(*metapb.Query)) }); n != 5 {
		t.Errorf("%d queries are allowed", n)
	}
	if n := each(&metapb.AdminRequest{}, func(m proto.Message) proto.Message { return m }); n != 1 {
		t.Errorf("%d administration requests are allowed", n)
	}
	for _, m := range []proto.Message{&metapb.EventsRequest{}, &metapb.RaftBatch{}, &metapb.Request{}} {
		if may(m) {
			t.Errorf("%T is allowed", m)
		}
	}
}

func TestWhatAClientsKeyAllows(t *testing.T) {
	create := &metapb.Command{Session: 1, Op: &metapb.Command_Create{Create: &metapb.Create{}}}
	pool := &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{}}}
	batch := func(cs ...*metapb.Command) *metapb.Command {
		return &metapb.Command{Session: 1, Op: &metapb.Command_Batch{Batch: &metapb.Batch{Commands: cs}}}
	}
	for _, tt := range []struct {
		m     proto.Message
		mayBe bool
	}{
		{command(create), true},
		{command(batch(create)), true},
		{command(batch(create, pool)), false},
		{command(pool), false},
		{command(&metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Silent: true}}}), false},
		// The leader releases files of ended sessions so.
		{command(&metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{}}}), false},
		{command(&metapb.Command{Session: 1, Op: &metapb.Command_Create{Create: &metapb.Create{Then: []*metapb.Command{pool}}}}), false},
		{command(batch(&metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{}}})), false},
		{createJob, false}, {endJob, false}, {extendJob, false}, {listJobs, false}, {topJobs, false},
		{query(&metapb.Query{Session: 1, Op: &metapb.Query_ListJobs{ListJobs: &metapb.ListJobs{Name: "1"}}}), true},
		{query(&metapb.Query{Session: 1, Op: &metapb.Query_ListJobs{ListJobs: &metapb.ListJobs{}}}), false},
		{command(&metapb.Command{Op: &metapb.Command_ResetClock{ResetClock: &metapb.ResetClock{}}}), false},
		{command(&metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{}}}), true},
		{command(&metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Expired: true}}}), false},
		{&metapb.Request{Kind: &metapb.Request_Query{Query: &metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{}}}}}, true},
		{&metapb.Request{Kind: &metapb.Request_Query{Query: &metapb.Query{Op: &metapb.Query_Heartbeat{Heartbeat: &metapb.Heartbeat{}}}}}, false},
		{&metapb.EventsRequest{Session: 1}, true},
		{&metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{}}}, true},
		{&metapb.AdminRequest{Kind: &metapb.AdminRequest_RemoveMember{RemoveMember: &metapb.RemoveMember{}}}, false},
		{&metapb.RaftBatch{}, false},
	} {
		if err := permitted(transport.Peer{Role: rfs.KeyClient}, tt.m); (err == nil) != tt.mayBe || err != nil && !errors.Is(err, rfs.ErrPermission) {
			t.Errorf("%v: %v", tt.m, err)
		}
		if err := permitted(transport.Peer{Role: rfs.KeyMember}, tt.m); err != nil {
			t.Errorf("of a member: %v: %v", tt.m, err)
		}
	}
}
