package controlserver

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// subtreeBytes is the size of a page that fits into an answer, with its last path and its cursor.
const subtreeBytes = 7 << 10

func (c *call) askSubtree(request []byte) (control.SubtreeAnswer, error) {
	q := new(metapb.SubtreeQuery)
	if err := c.admit(request, q); err != nil {
		return subtreeAnswer(nil, err)
	}
	q.Dir, q.Caller, q.Bytes = uint64(c.subject.Inode), c.caller.ToPB(), subtreeBytes
	if q.GetReadStream() != nil {
		c.startWaiting()
	}
	rep, err := c.meta.AskSubtree(c.ctx, q)
	c.hideAbove(rep)
	return subtreeAnswer(rep, err)
}

func (c *call) changeSubtree(request []byte) (control.SubtreeAnswer, error) {
	cmd := new(metapb.SubtreeCommand)
	if err := c.admit(request, cmd); err != nil {
		return subtreeAnswer(nil, err)
	}
	if c.readOnly && cmd.GetOpenStream() == nil { // the kernel does not say through which mount the request has come
		return control.SubtreeAnswer{Status: wire.StatusReadOnly, Detail: "you have a read-only mount of this file system"}, nil
	}
	cmd.Dir, cmd.Caller = uint64(c.subject.Inode), c.caller.ToPB()
	return subtreeAnswer(c.meta.ChangeSubtree(c.ctx, cmd))
}

// admit decodes the request of a caller whose ids are known.
func (c *call) admit(request []byte, m proto.Message) error {
	if c.caller == nil {
		return &transport.StatusError{Status: wire.StatusAccess, Detail: "the mount cannot tell who you are: you are outside its pid namespace, or have an idmapped mount of it"}
	}
	if proto.Unmarshal(request, m) != nil {
		return rfs.ErrInvalid
	}
	return nil
}

func subtreeAnswer(rep *metapb.SubtreeReply, err error) (p control.SubtreeAnswer, _ error) {
	if refusal, ok := errors.AsType[*transport.StatusError](err); ok {
		return control.SubtreeAnswer{Status: refusal.Status, Detail: refusal.Detail}, nil
	}
	if err == nil {
		p.Reply, err = proto.Marshal(rep)
	}
	return p, err
}
