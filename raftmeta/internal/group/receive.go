package group

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

const (
	// tableBytes is how many bytes of chunks make one table. A crash of the receiver loses at most that much.
	tableBytes = 32 << 20
	// tableFile is the name of a table in the store's directory, until Pebble has taken it.
	tableFile = "snapshot.part"
)

// A receipt says how much of a snapshot has arrived.
type receipt struct {
	ID   uint64 // of the transfer; 0: there is none
	Next uint64 // the number of the next chunk
	Keys uint64
}

// receiptKey lies in the half that it describes. So whatever empties the half also removes the receipt, even a release
// that knows of no receipts.
func receiptKey(half byte) []byte { return []byte{half} }

func (r receipt) put(b *pebble.Batch, half byte) error {
	v, err := binary.Append(nil, binary.BigEndian, r)
	return errors.Join(err, b.Set(receiptKey(half), v, nil))
}

func readReceipt(db pebble.Reader, half byte) (r receipt, err error) {
	v, err := get(db, receiptKey(half))
	if len(v) == binary.Size(r) {
		_, err = binary.Decode(v, binary.BigEndian, &r)
	}
	return r, err
}

// snapshotWriter tracks the snapshot that is being received. A complete snapshot is kept until Raft has accepted or
// refused it, and no other may begin until then.
type snapshotWriter struct {
	mu       sync.Mutex
	got      receipt   // includes pairs, unlike the receipt in the store
	pairs    []byte    // the chunks that are in no table yet
	heard    time.Time // when the last chunk came; zero if the spare half is known to be empty
	complete bool
	index    uint64 // the snapshot's Raft index, once it is complete
}

// forget drops what is only in memory. The transfer can go on from the receipt in the store.
func (in *snapshotWriter) forget() { in.got, in.pairs, in.complete = receipt{}, nil, false }

func (in *snapshotWriter) abandon() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.forget()
}

// receive takes one chunk, whose payload is body, or refuses it. With the last chunk it returns Raft's message: see
// stepSnapshot.
func (g *Group) receive(c *metapb.SnapshotChunk, body []byte) (m *raftpb.Message, no *metapb.Response) {
	m, keys, err := checkChunk(c, body)
	if err != nil {
		return nil, metapb.Refuse(wire.StatusBadRequest, "chunk %d of snapshot %x: %v", c.GetSeq(), c.GetId(), err)
	}
	in := &g.incoming
	if !in.mu.TryLock() {
		return nil, metapb.Refuse(wire.StatusUnavailable, "another chunk is being written")
	}
	defer in.mu.Unlock()
	if in.complete {
		return nil, metapb.Refuse(wire.StatusUnavailable, "another snapshot is being installed")
	}
	in.heard = time.Now()
	if no := g.expect(c); no != nil {
		return nil, no
	}
	if keys += in.got.Keys; m != nil && keys != c.GetKeys() {
		return nil, metapb.Refuse(wire.StatusBadRequest, "snapshot %x has %d keys: want %d", c.GetId(), keys, c.GetKeys())
	}
	in.got, in.pairs = receipt{c.GetId(), c.GetSeq() + 1, keys}, append(in.pairs, body...)
	if m == nil && len(in.pairs) < cmp.Or(g.cfg.tableBytes, tableBytes) {
		return nil, nil
	}
	if no := g.changeSpare(func(half byte) error { return g.addTable(half, m != nil) }); no != nil {
		in.forget()
		return nil, no
	}
	in.complete, in.index = m != nil, m.GetSnapshot().GetMetadata().GetIndex()
	return m, nil
}

// checkChunk returns the number of a chunk's keys and, if it is the last chunk, Raft's message.
func checkChunk(c *metapb.SnapshotChunk, body []byte) (m *raftpb.Message, keys uint64, err error) {
	if c.GetId() == 0 || codec.Checksum(body) != c.GetCrc() {
		return nil, 0, errors.New("it does not check")
	}
	err = codec.Pairs(body, func(k, _ []byte) error {
		if keys++; len(k) == 0 { // it would be the receipt's key
			return codec.ErrValue
		}
		return nil
	})
	if err != nil || len(c.GetMessage()) == 0 {
		return nil, keys, err
	}
	m = new(raftpb.Message)
	if err = proto.Unmarshal(c.GetMessage(), m); err == nil && m.GetType() != raftpb.MsgSnap {
		err = fmt.Errorf("it ends with a %v", m.GetType())
	}
	return m, keys, err
}

// expect refuses a chunk unless it is the next of its transfer, or begins a new one. incoming.mu is held.
func (g *Group) expect(c *metapb.SnapshotChunk) *metapb.Response {
	in := &g.incoming
	if c.GetId() != in.got.ID {
		if no := g.changeSpare(func(half byte) error { return g.openTransfer(half, c) }); no != nil {
			return no
		}
	}
	switch {
	case c.GetId() != in.got.ID:
		return metapb.Refuse(wire.StatusBadRequest, "snapshot %x is not being received", c.GetId())
	case c.GetSeq() != in.got.Next:
		no := metapb.Refuse(wire.StatusStale, "chunk %d of snapshot %x: want %d", c.GetSeq(), c.GetId(), in.got.Next)
		no.Offset = int64(in.got.Next)
		return no
	}
	return nil
}

// openTransfer turns to the transfer of a chunk, if the store has its receipt or the chunk is its first.
func (g *Group) openTransfer(half byte, c *metapb.SnapshotChunk) error {
	r, err := readReceipt(g.db, half)
	if err != nil || r.ID != c.GetId() && c.GetSeq() != 0 {
		return err
	}
	g.incoming.forget()
	if r.ID != c.GetId() {
		r = receipt{ID: c.GetId()}
		if err := emptyHalf(g.db, half); err != nil {
			return err
		}
		if err := writeDurably(g.db, func(b *pebble.Batch) error { return r.put(b, half) }); err != nil {
			return err
		}
	}
	g.incoming.got = r
	return nil
}

// addTable moves incoming.pairs into the store. The last table gets no receipt, since Raft's message is not stored:
// after a crash it must come again.
func (g *Group) addTable(half byte, last bool) error {
	in, path := &g.incoming, g.cfg.FS.PathJoin(g.cfg.Dir, tableFile)
	err := writeTable(g.cfg.FS, path, g.db.TableFormat(), half, in.pairs)
	if err == nil {
		err = g.db.Ingest(g.ctx, []string{path})
	}
	if err != nil {
		_ = g.cfg.FS.Remove(path) // it may not exist
		return err
	}
	if in.pairs = in.pairs[:0]; last {
		return nil
	}
	return writeDurably(g.db, func(b *pebble.Batch) error { return in.got.put(b, half) })
}

// writeTable writes sorted pairs to a new file, as keys of a half, and syncs it. After a crash, path may still be a
// second name of a table of the store. That is safe, because Create never reuses an inode.
func writeTable(fs vfs.FS, path string, format sstable.TableFormat, half byte, pairs []byte) error {
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	o := storeOptions(fs)
	o.EnsureDefaults()
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), o.MakeWriterOptions(0, format))
	key := []byte{half}
	err = codec.Pairs(pairs, func(k, v []byte) error {
		key = append(key[:1], k...)
		return w.Set(key, v)
	})
	return cmp.Or(err, w.Close())
}

// emptyHalf removes all keys of a half. It syncs, because tables bypass the write-ahead log and could otherwise survive
// a crash that the removal does not. An empty half gets no tombstone, which would keep new tables out of the lowest
// levels of the store.
func emptyHalf(db *pebble.DB, half byte) error {
	from, to := []byte{half}, []byte{half + 1}
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return err
	}
	used := it.First()
	if err := it.Close(); err != nil || !used {
		return err
	}
	return db.DeleteRange(from, to, pebble.Sync)
}

// changeSpare calls change with the half that is not the state, and turns its error into a refusal. incoming.mu is
// held. change has a goroutine of its own, which a fatal error of the store ends: see storeFailure.
func (g *Group) changeSpare(change func(half byte) error) *metapb.Response {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer g.failure.recoverPanic()
		var state []byte
		if state, err = get(g.db, []byte{lHalf}); len(state) != 1 {
			err = cmp.Or(err, rfs.ErrCorrupt)
		} else {
			err = g.failure.guard(func() error { return change(otherHalf(state[0])) })
		}
	}()
	<-done
	if err = cmp.Or(err, g.failure.load()); err != nil {
		return metapb.Refuse(wire.StatusIO, "metadata store in %s: %v", g.cfg.Dir, err)
	}
	return nil
}

// dropAbandoned frees the space of a snapshot whose sender has given up, or which Raft has refused.
func (g *Group) dropAbandoned() {
	in, patience := &g.incoming, resumeTime+chunkTime
	if g.disk.Short() {
		patience = 2 * chunkTime
	}
	if g.ID() == 0 || !in.mu.TryLock() {
		return
	}
	defer in.mu.Unlock()
	if in.complete || in.heard.IsZero() || time.Since(in.heard) < patience {
		return
	}
	in.forget()
	_ = g.cfg.FS.Remove(g.cfg.FS.PathJoin(g.cfg.Dir, tableFile)) // only a crash leaves one
	if g.changeSpare(func(half byte) error { return emptyHalf(g.db, half) }) == nil {
		in.heard = time.Time{}
	}
}
