// Package grouppb has the messages between the Raft groups of one cluster (group.proto). They travel as bytes inside
// those of package metapb, so that they are no part of the public API.
package grouppb

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/metapb"
)

// Encode returns the bytes of a message. They are the same on all replicas.
func Encode(m proto.Message) []byte {
	b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m) // it fails only for strings, which were decoded before
	return b
}

// Wrap returns the command that carries c.
func (c *Command) Wrap() *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_Group{Group: &metapb.GroupCommand{Op: Encode(c)}}}
}

// Wrap returns the query that carries q.
func (q *Query) Wrap() *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_Group{Group: &metapb.GroupQuery{Op: Encode(q)}}}
}

// Answer returns the answer that carries m.
func Answer(m proto.Message) *metapb.Response { return &metapb.Response{Group: Encode(m)} }

// Find returns the group with a number, or nil.
func (t *Table) Find(number uint32) *Group {
	if i := slices.IndexFunc(t.GetGroups(), func(g *Group) bool { return g.GetNumber() == number }); i >= 0 {
		return t.GetGroups()[i]
	}
	return nil
}

// IsBefore reports whether s was made before o. It is false if o is nil.
func (s *Stamp) IsBefore(o *Stamp) bool {
	return cmp.Or(cmp.Compare(s.GetEra(), o.GetEra()), cmp.Compare(s.GetTerm(), o.GetTerm()),
		cmp.Compare(s.GetCount(), o.GetCount())) < 0
}
