package controlserver

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"rfs/internal/mountapi/control"
	"rfs/internal/tree/merkle"
	"rfs/raftmeta/metapb"
)

// Whatever ada sends, neither the mount nor the replica panics, the answer has no name or hash that is closed to her,
// and bob's snapshot and trash stay. Each input is tried as a message, and as the protobuf within both kinds of those.
func FuzzMessages(f *testing.F) {
	for _, m := range messages {
		f.Add("", m.text)
	}
	for _, request := range slices.Sorted(maps.Keys(handlers)) {
		f.Add("own", text(request, "", nil))
	}
	for _, m := range []proto.Message{new(metapb.SubtreeQuery), new(metapb.SubtreeCommand)} {
		ops := m.ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
		for i := range ops.Len() {
			for depth := range 3 {
				one := m.ProtoReflect().New()
				fill(one, ops.Get(i), depth)
				for _, below := range []string{"", "own", "closed"} {
					f.Add(below, must(proto.Marshal(one.Interface())))
				}
			}
		}
	}
	h := newFixture(f)
	retained, leaf := h.addSnapshotAndTrash(), merkle.Leaf([]byte(secret))
	before := retained()
	f.Fuzz(func(t *testing.T, below string, b []byte) {
		for _, in := range [][]byte{b, text("subtree-query", below, b), text("subtree-command", below, b)} {
			ctx, cancel := context.WithTimeout(h.ctx, 200*time.Millisecond) // some requests wait for a change
			out := make([]byte, control.BufferSize)
			n, err := h.call(ctx).serve(in[:min(len(in), control.BufferSize)], out)
			if cancel(); err == nil && !json.Valid(out[:n]) || reveals(out, leaf[:]) || reveals(out, []byte(secret)) && !reveals(in, []byte(secret)) {
				t.Errorf("%s: the answer is %s", in, out[:n])
			}
		}
		if now := retained(); !slices.Equal(now, before) {
			t.Errorf("bob has %q, and had %q", now, before)
		}
	})
}

// fill sets a field, and those within it down to a depth, so that the seeds also cover requests that are added later.
func fill(m protoreflect.Message, f protoreflect.FieldDescriptor, depth int) {
	v := m.NewField(f)
	if f.IsList() {
		v = v.List().NewElement()
	}
	switch x := v.Interface().(type) {
	case protoreflect.Message:
		for i := range x.Descriptor().Fields().Len() * min(depth, 1) {
			fill(x, x.Descriptor().Fields().Get(i), depth-1)
		}
	case []byte:
		v = protoreflect.ValueOf([]byte("own"))
	case string:
		v = protoreflect.ValueOf("own")
	case bool:
		v = protoreflect.ValueOf(true)
	case int64:
		v = protoreflect.ValueOf(int64(time.Hour))
	case uint64:
		v = protoreflect.ValueOf(uint64(1))
	}
	if f.IsList() {
		m.Mutable(f).List().Append(v)
	} else {
		m.Set(f, v)
	}
}

// addSnapshotAndTrash gives bob's account a snapshot, a recorded hash, and a trash with a file. The result lists the
// names of the snapshots and of the removed files.
func (h *fixture) addSnapshotAndTrash() func() []string {
	top := uint64(must(h.other.Walk(h.ctx, "/"+secret)).Inode)
	for _, cmd := range []*metapb.SubtreeCommand{
		{Dir: top, Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(24 * time.Hour)}}},
		{Dir: top, Op: &metapb.SubtreeCommand_CreateSnapshot{CreateSnapshot: &metapb.CreateSnapshot{Name: []byte("own")}}},
	} {
		must(h.meta.ChangeSubtree(h.ctx, cmd))
	}
	owner := h.call(h.ctx)
	owner.caller.UID = bob
	must(ask(owner, control.HashLeavesRequest, "", control.LeavesArgs{Names: oneName("private")}))
	closed := must(h.other.Walk(h.ctx, home+"/closed")).Inode
	must(h.other.Unlink(h.ctx, closed, secret+".txt"))
	must(0, h.other.SyncDir(h.ctx, closed))
	return func() (names []string) {
		trash := &metapb.SubtreeQuery_Scan{Scan: &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}}}
		for name := range must(h.meta.AskSubtree(h.ctx, &metapb.SubtreeQuery{Dir: top, Op: trash})).Paths() {
			names = append(names, name)
		}
		list := &metapb.SubtreeQuery_ListSnapshots{ListSnapshots: &metapb.ListSnapshots{}}
		for _, s := range must(h.meta.AskSubtree(h.ctx, &metapb.SubtreeQuery{Dir: top, Op: list})).GetSnapshots().GetAll() {
			names = append(names, string(s.GetName()))
		}
		return names
	}
}
