package state

import (
	"bytes"
	"cmp"
	"slices"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Records are values that gateways share: the keys of their users, and unfinished uploads. The state does not look
// into them.

// maxRecordKey bounds the key of a record. Its value is bounded like an extended attribute.
const maxRecordKey = 2048

func putRecord(t *Tx, op *metapb.Record) *metapb.Response {
	k := keyOf(t.half, kRecord).bytes(op.GetKey())
	switch {
	case len(op.GetKey()) == 0 || len(op.GetKey()) > maxRecordKey || len(op.GetValue()) > attr.MaxXattr:
		return metapb.Refuse(wire.StatusInvalid, "a record with a key of %d bytes and a value of %d: want 1 to %d, and at most %d", len(op.GetKey()), len(op.GetValue()), maxRecordKey, attr.MaxXattr)
	case len(op.GetValue()) > 0:
		t.set(k, op.GetValue())
	case t.read(k) == nil:
		return metapb.Refused(wire.StatusNotFound)
	default:
		t.del(k)
	}
	return &metapb.Response{}
}

func (st *store) listRecords(op *metapb.ListRecords) (*metapb.Response, error) {
	v := st.View()
	defer v.Close()
	rep, budget, from := &metapb.Response{Eof: true}, readdirDefault, slices.MaxFunc([][]byte{op.GetPrefix(), op.GetFrom()}, bytes.Compare)
	err := v.scan(keyOf(v.half, kRecord).bytes(op.GetPrefix()), keyOf(v.half, kRecord).bytes(from), func(k, value []byte) (bool, error) {
		if rep.Eof = budget > 0 && uint32(len(rep.Records)) < cmp.Or(op.GetLimit(), ^uint32(0)); rep.Eof {
			rep.Records, budget = append(rep.Records, &metapb.Record{Key: slices.Clone(k), Value: slices.Clone(value)}), budget-len(k)-len(value)
		}
		return rep.Eof, nil
	})
	return rep, err
}
