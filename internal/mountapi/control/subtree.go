package control

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The mount passes the requests of package subtree on to the metadata service, with the open directory and the
// caller's ids. The service checks the permissions.

// A SubtreeAnswer is the answer of the metadata service.
type SubtreeAnswer struct {
	Reply  []byte // a metapb.SubtreeReply
	Status wire.Status
	Detail string
}

// Below returns the names that lead from the open directory to the handle's path. AskSubtree and ChangeSubtree address
// their requests to that directory.
func (h *Handle) Below() [][]byte { return h.below }

// AskSubtree sends a query to the metadata service through the mount.
func (h *Handle) AskSubtree(q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	return h.send(SubtreeQueryRequest, q)
}

// ChangeSubtree is AskSubtree for a command.
func (h *Handle) ChangeSubtree(cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	return h.send(SubtreeCommandRequest, cmd)
}

func (h *Handle) send(r Request[[]byte, SubtreeAnswer], m proto.Message) (*metapb.SubtreeReply, error) {
	b, err := proto.Marshal(m)
	if err != nil {
		return nil, err
	}
	// Omit h.below, because looking up these names would recall directory delegations.
	answer, err := r.ask(&Handle{client: h.client, fd: h.fd}, b)
	if err != nil {
		return nil, err
	}
	rep := new(metapb.SubtreeReply)
	if err := proto.Unmarshal(answer.Reply, rep); err != nil {
		return nil, fmt.Errorf("the mount's answer: %w", err)
	}
	return rep, metapb.Error(wire.OpMeta, answer.Status, &metapb.Response{Detail: answer.Detail})
}
