package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// RequestID is the nonce and the sequence number of a command.
type RequestID struct{ Nonce, Seq uint64 }

// answers stores the answer to each command until its sender, the asker, acknowledges it. A command that is sent again
// gets the stored answer, and is not applied twice.
type answers struct {
	*store
	sessions  *sessions
	fileLocks *fileLocks

	askers map[uint64]*asker
	dirty  map[uint64]struct{} // askers that the batch has changed
	// partial caches the answers so far of Batches in progress, so that each step need not decode them. It belongs to
	// the goroutine that calls Update.
	partial map[RequestID]*metapb.Response
}

const (
	// maxIdleAskers limits the number of askers without a session whose answers are stored.
	maxIdleAskers = 4096
	// maxPartial bounds answers.partial.
	maxPartial = 256
)

func (as *answers) load(r reader) error {
	as.askers, as.dirty, as.partial = map[uint64]*asker{}, map[uint64]struct{}{}, map[RequestID]*metapb.Response{}
	return r.loadAll(loader{kAsker, as.loadAsker}, loader{kResult, as.loadResult})
}

func (as *answers) loadAsker(k, v []byte) (err error) {
	as.askers[binary.BigEndian.Uint64(k)], err = decodeAsker(v)
	return err
}

func (as *answers) loadResult(k, v []byte) error {
	a := as.askers[binary.BigEndian.Uint64(k)]
	if a == nil {
		return fmt.Errorf("%w: the answer %x has no asker", codec.ErrValue, k)
	}
	a.results[binary.BigEndian.Uint64(k[8:])] = slices.Clone(v)
	return nil
}

// flush stores the askers that the batch has changed.
func (as *answers) flush(t *Tx) {
	for nonce := range as.dirty {
		t.set(keyOf(t.half, kAsker).u64(nonce), as.askers[nonce].encode())
	}
	clear(as.dirty)
}

// Answered reports whether a command was applied already.
func (as *answers) Answered(k RequestID) bool {
	as.mu.RLock()
	defer as.mu.RUnlock()
	a := as.askers[k.Nonce]
	return a != nil && (k.Seq < a.low || a.results[k.Seq] != nil)
}

// answered returns the answer that the command got before, or nil.
func (as *answers) answered(cmd *metapb.Command) *metapb.Response {
	a := as.askers[cmd.GetNonce()]
	if a == nil {
		return nil
	}
	if b, ok := a.results[cmd.GetSeq()]; ok {
		if rep := as.partial[RequestID{cmd.GetNonce(), cmd.GetSeq()}]; rep != nil {
			return rep
		}
		rep := new(metapb.Response)
		if err := proto.Unmarshal(b, rep); err != nil {
			return metapb.Refuse(wire.StatusInternal, "the stored answer does not decode: %v", err)
		}
		return rep
	}
	if cmd.GetSeq() < a.low {
		return metapb.Refuse(wire.StatusInvalid, "command %d of %x was answered, and the answer acknowledged", cmd.GetSeq(), cmd.GetNonce())
	}
	return nil
}

// remember stores the answer, or adds it to that of earlier steps, and drops the answers that the asker has
// acknowledged.
func (as *answers) remember(t *Tx, cmd *metapb.Command, rep *metapb.Response) {
	nonce := cmd.GetNonce()
	a := as.askers[nonce]
	if a == nil {
		a = &asker{results: map[uint64][]byte{}}
		as.askers[nonce] = a
		as.dropIdleAskers(t)
	}
	if cmd.GetSession() != 0 {
		a.session = rfs.SessionID(cmd.GetSession())
	}
	if ack := min(cmd.GetAck(), cmd.GetSeq()); ack > a.low {
		seqs := make([]uint64, 0, 16)
		for seq := range a.results {
			if seq < ack {
				seqs = append(seqs, seq)
			}
		}
		slices.Sort(seqs)
		for _, seq := range seqs {
			delete(a.results, seq)
			t.del(keyOf(t.half, kResult).u64(nonce).u64(seq))
			as.fileLocks.confirmClaim(t, RequestID{nonce, seq})
		}
		a.low = ack
	}
	b, err := encodeAnswer(rep)
	t.fail(err)
	if cmd.GetBatch().GetAt() > 0 {
		b = slices.Concat(a.results[cmd.GetSeq()], b) // as if all had been encoded together
	}
	a.results[cmd.GetSeq()] = b
	a.last = t.index
	t.set(keyOf(t.half, kResult).u64(nonce).u64(cmd.GetSeq()), b)
	as.dirty[nonce] = struct{}{}
}

// accepted is the answer to most changes of a Batch. It is shared, so nobody may modify it.
var accepted = &metapb.Response{}

// toReported returns the answer to a change of a Batch that succeeded. The session knows all other fields already.
func toReported(committed []*metapb.Attr, batch []*metapb.Response) *metapb.Response {
	if len(committed)+len(batch) == 0 {
		return accepted
	}
	return &metapb.Response{Committed: committed, Batch: batch}
}

// oneAccepted is the encoding of an empty element of Response.batch.
var oneAccepted = []byte{0xfa, 0x01, 0}

// encodeAnswer returns the bytes of an answer. It has a short cut for a Batch, whose answer has no other field: the
// library would look at each of the many fields of each empty element, twice.
func encodeAnswer(rep *metapb.Response) ([]byte, error) {
	other := func(r *metapb.Response) bool { return r != accepted }
	if all := rep.GetBatch(); len(all) > 0 && !slices.ContainsFunc(all, other) {
		return bytes.Repeat(oneAccepted, len(all)), nil
	}
	return proto.MarshalOptions{Deterministic: true}.Marshal(rep)
}

// answerWith returns the answer to a command that has made or changed n.
func (t *Tx) answerWith(n *Inode) *metapb.Response {
	if t.told {
		return accepted
	}
	return &metapb.Response{Attr: attr.ToPB(&n.Attr)}
}

// whole returns rep if it has a result for each change of its Batch. Otherwise it stores rep for the next step, and
// returns nil.
func (as *answers) whole(k RequestID, rep *metapb.Response, changes int) *metapb.Response {
	delete(as.partial, k)
	if len(rep.GetBatch()) >= changes {
		return rep
	}
	if len(as.partial) >= maxPartial {
		clear(as.partial)
	}
	as.partial[k] = rep
	return nil
}

// cancel replaces the answer to a request that is withdrawn, and returns the old one, or nil. A request that has not
// arrived yet gets its answer in advance, and so does nothing when it arrives.
func (as *answers) cancel(t *Tx, k RequestID) (old *metapb.Response) {
	a := as.askers[k.Nonce]
	if a == nil || k.Seq < a.low {
		return nil
	}
	old = new(metapb.Response)
	t.fail(proto.Unmarshal(a.results[k.Seq], old))
	a.results[k.Seq] = []byte{0x08, byte(wire.StatusCancelled)} // a Response with just the status
	t.set(keyOf(t.half, kResult).u64(k.Nonce).u64(k.Seq), a.results[k.Seq])
	return old
}

// sessionEnded notes that an asker has lost its session, so that its answers may be dropped.
func (as *answers) sessionEnded(nonce uint64, id rfs.SessionID) {
	if a := as.askers[nonce]; a != nil && a.session == id {
		a.session = 0
		as.dirty[nonce] = struct{}{}
	}
}

// dropIdleAskers drops askers without a session when there are too many: a quarter of them at a time, first those that
// were silent the longest.
func (as *answers) dropIdleAskers(t *Tx) {
	if len(as.askers) < maxIdleAskers+len(as.sessions.live) {
		return
	}
	var idle []uint64
	for nonce, a := range as.askers {
		if as.sessions.live[a.session] == nil {
			idle = append(idle, nonce)
		}
	}
	slices.SortFunc(idle, func(x, y uint64) int {
		return cmp.Or(cmp.Compare(as.askers[x].last, as.askers[y].last), cmp.Compare(x, y))
	})
	for _, nonce := range idle[:max(len(idle)-maxIdleAskers*3/4, 0)] {
		if as.askers[nonce].last == 0 {
			continue // the new asker, whose first command is being applied
		}
		for seq := range as.askers[nonce].results {
			t.del(keyOf(t.half, kResult).u64(nonce).u64(seq))
		}
		t.del(keyOf(t.half, kAsker).u64(nonce))
		delete(as.askers, nonce)
		delete(as.dirty, nonce)
	}
}
