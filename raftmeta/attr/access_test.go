package attr

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

func TestEachOperationHasItsRights(t *testing.T) {
	ops := []string{"LockWait", "EventsRequest"}
	for op := range wire.OpTest {
		if name := op.String(); !strings.HasPrefix(name, "op ") {
			ops = append(ops, name)
		}
	}
	for _, m := range []proto.Message{&metapb.Command{}, &metapb.Query{}, &metapb.AdminRequest{}} {
		fields := m.ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
		for i := range fields.Len() {
			ops = append(ops, string(fields.Get(i).Message().Name()))
		}
	}
	left := maps.Clone(rights)
	for _, op := range ops {
		if _, ok := left[op]; !ok {
			t.Errorf("the table of rights in access.go lacks %s, or two operations have that name: decide who may use it", op)
		}
		delete(left, op)
	}
	for op := range left {
		t.Errorf("the table of rights has %s, which is no operation", op)
	}
}

func TestWhatAClientMaySendToTargets(t *testing.T) {
	const repair = wire.FlagRepair | wire.FlagComplete
	for _, tt := range []struct {
		op      wire.Op
		session rfs.SessionID
		flags   uint8
		may     bool
	}{
		{wire.OpPrepare, 7, wire.FlagPartial | wire.FlagOrdered | wire.FlagOwed, true},
		{wire.OpPrepare, 7, wire.FlagPartial | wire.FlagFlush, true},
		{wire.OpPrepare, 7, repair, true},
		{wire.OpPrepare, 0, 0, false},
		{wire.OpPrepare, 7, repair | wire.FlagReplace, false},
		{wire.OpPrepare, 7, wire.FlagRepair, false},
		{wire.OpPrepare, 7, wire.FlagComplete, false},
		{wire.OpPrepare, 7, wire.FlagFold | wire.FlagLocal, false},
		{wire.OpAbort, 7, 0, true}, {wire.OpAbort, 0, 0, false},
		{wire.OpList, 7, 0, true}, {wire.OpList, 0, 0, false},
		{wire.OpTrim, 7, 0, true}, {wire.OpTrim, 0, 0, false},
		{wire.OpResolve, 7, 0, true}, {wire.OpResolve, 7, wire.FlagSync, false},
		{wire.OpScrub, 0, 0, true}, {wire.OpScrub, 0, wire.FlagScrub, false}, {wire.OpScrub, 0, 2, false},
		{wire.OpDelete, 7, 0, false}, {wire.OpPurge, 7, 0, false}, {wire.OpQuery, 7, 0, false}, {wire.OpMeta - 1, 7, 0, false},
	} {
		c := &wire.Common{Session: tt.session, Flags: tt.flags}
		if err := PermitData(rfs.KeyClient, tt.op, c); (err == nil) != tt.may || err != nil && !errors.Is(err, rfs.ErrPermission) {
			t.Errorf("%+v: %v", tt, err)
		}
		if PermitData(rfs.KeyMember, tt.op, c) != nil || PermitData(rfs.KeyScheduler, tt.op, c) == nil {
			t.Errorf("%+v: a member is refused, or a scheduler is not", tt)
		}
	}
	c := &wire.Common{Session: 7}
	if n := testing.AllocsPerRun(10, func() { _ = PermitData(rfs.KeyClient, wire.OpRead, c) }); n > 0 {
		t.Errorf("a permitted request allocates %v times", n)
	}
}
