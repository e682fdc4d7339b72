package control

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// The mount passes the requests of package subtree on to the metadata service, with the open directory and the caller's ids. The
// service checks the permissions.

var (
	subtreeQuery   = define("subtree-query", (*visit).askSubtree)
	subtreeCommand = define("subtree-command", (*visit).changeSubtree)
)

// subtreeBytes is the size of a page that fits into an answer, with its last path and its cursor.
const subtreeBytes = 7 << 10

// A passed is the answer of the metadata service.
type passed struct {
	Reply  []byte // a metapb.SubtreeReply
	Status wire.Status
	Detail string
}

func (v *visit) askSubtree(request []byte) (passed, error) {
	q := new(metapb.SubtreeQuery)
	if err := v.admit(request, q); err != nil {
		return pass(nil, err)
	}
	q.Dir, q.Caller, q.Bytes = uint64(v.at.Inode), v.caller.ToPB(), subtreeBytes
	if q.GetReadStream() != nil {
		v.idles()
	}
	rep, err := v.meta.AskSubtree(v.ctx, q)
	v.hideAbove(rep)
	return pass(rep, err)
}

func (v *visit) changeSubtree(request []byte) (passed, error) {
	cmd := new(metapb.SubtreeCommand)
	if err := v.admit(request, cmd); err != nil {
		return pass(nil, err)
	}
	if v.readOnly && cmd.GetOpenStream() == nil { // the kernel does not say through which mount the request has come
		return passed{Status: wire.StatusReadOnly, Detail: "you have a read-only mount of this file system"}, nil
	}
	cmd.Dir, cmd.Caller = uint64(v.at.Inode), v.caller.ToPB()
	return pass(v.meta.ChangeSubtree(v.ctx, cmd))
}

// admit decodes the request of a caller whose ids are known.
func (v *visit) admit(request []byte, m proto.Message) error {
	if v.caller == nil {
		return &transport.StatusError{Status: wire.StatusAccess, Detail: "the mount cannot tell who you are: you are outside its pid namespace, or have an idmapped mount of it"}
	}
	if proto.Unmarshal(request, m) != nil {
		return rfs.ErrInvalid
	}
	return nil
}

func pass(rep *metapb.SubtreeReply, err error) (p passed, _ error) {
	if refusal, ok := errors.AsType[*transport.StatusError](err); ok {
		return passed{Status: refusal.Status, Detail: refusal.Detail}, nil
	}
	if err == nil {
		p.Reply, err = proto.Marshal(rep)
	}
	return p, err
}

// Below returns the names that lead to the place from the directory about which AskSubtree and ChangeSubtree ask.
func (p *Handle) Below() [][]byte { return p.below }

// AskSubtree has the mount ask the metadata service.
func (p *Handle) AskSubtree(q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	return p.send(subtreeQuery, q)
}

// ChangeSubtree is AskSubtree for a command.
func (p *Handle) ChangeSubtree(cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	return p.send(subtreeCommand, cmd)
}

func (p *Handle) send(r request[[]byte, passed], m proto.Message) (*metapb.SubtreeReply, error) {
	b, err := proto.Marshal(m)
	if err != nil {
		return nil, err
	}
	answer, err := r.ask(&Handle{client: p.client, fd: p.fd}, b) // a look-up of the names below would recall directories
	if err != nil {
		return nil, err
	}
	rep := new(metapb.SubtreeReply)
	if err := proto.Unmarshal(answer.Reply, rep); err != nil {
		return nil, fmt.Errorf("the mount's answer: %w", err)
	}
	return rep, metapb.Error(wire.OpMeta, answer.Status, &metapb.Response{Detail: answer.Detail})
}
