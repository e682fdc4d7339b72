package pack

import (
	"context"
	"fmt"
	"sync"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A Publisher creates small files whose bytes are durable before their names appear. Files that arrive for a directory
// while its previous batch is in flight share one pack, one SYNC and one command. Its methods may be called from any
// goroutine.
type Publisher struct {
	Targets *stripeio.Targets
	Cache   *cache.Cache
	Work    *work.Group
	// Send sends a Publish command to the metadata service.
	Send func(context.Context, *metapb.Publish) (*metapb.Response, error)

	mu      sync.Mutex
	lanes   map[rfs.InodeID]*lane
	numbers map[uint32][]rfs.InodeID // unused object numbers for packs, by the block of the directories that may use them
}

// A lane queues the batches of one directory, so that waiting for the recall of one directory delays no other.
type lane struct {
	running int
	next    *batch // nil if no file is waiting
}

type batch struct {
	op     *metapb.Publish
	layout rfs.Layout
	bytes  [][]byte // the content of each of op.Files
	size   int64

	done chan struct{} // closed when rep and err are set
	rep  *metapb.Response
	err  error
}

// Publish makes a file with the bytes p, and returns the service's answer for it. It fails with rfs.ErrUnsupported if
// p is longer than a cell, or if the client has no memory for a pack. It returns only when it has stopped using p and
// f.
func (pb *Publisher) Publish(dir *attr.Attr, p []byte, f *metapb.Published) (*metapb.Response, error) {
	m := pb.Targets.Map()
	pool := m.Pool(dir.Layout.Pool)
	if pool == nil || len(p) > int(pool.Layout(0).Cell) {
		return nil, rfs.ErrUnsupported
	}
	pb.mu.Lock()
	l := pb.lane(dir.Inode)
	if b := l.next; b != nil && (len(b.bytes) == attr.MaxPublished || b.size+int64(len(p)) > capacity(b.layout) || b.layout.Pool != pool.ID) {
		pb.start(l)
	}
	if l.next == nil {
		layout := pool.Layout(attr.ChooseStart(m, pool, random.Uint64()))
		l.next = &batch{op: &metapb.Publish{Dir: uint64(dir.Inode), Pool: uint32(layout.Pool), Start: uint32(layout.Start)}, layout: layout, done: make(chan struct{})}
	}
	b, i := l.next, len(l.next.bytes)
	f.Size, f.Offset = int64(len(p)), b.size
	b.op.Files, b.bytes, b.size = append(b.op.Files, f), append(b.bytes, p), b.size+f.Size
	if l.running == 0 {
		pb.start(l)
	}
	pb.mu.Unlock()
	if <-b.done; b.err != nil {
		return nil, b.err
	}
	return b.rep.GetBatch()[i], nil
}

// lane returns the lane of a directory. mu is held.
func (pb *Publisher) lane(dir rfs.InodeID) *lane {
	if pb.lanes == nil {
		pb.lanes, pb.numbers = map[rfs.InodeID]*lane{}, map[uint32][]rfs.InodeID{}
	}
	if pb.lanes[dir] == nil {
		pb.lanes[dir] = new(lane)
	}
	return pb.lanes[dir]
}

// start begins the next batch of a lane. mu is held.
func (pb *Publisher) start(l *lane) {
	b := l.next
	l.next, l.running = nil, l.running+1
	go func() {
		defer close(b.done)
		b.rep, b.err = pb.run(b)
		pb.mu.Lock()
		defer pb.mu.Unlock()
		if l.running--; l.next != nil {
			pb.start(l)
		} else if l.running == 0 {
			delete(pb.lanes, rfs.InodeID(b.op.GetDir()))
		}
	}()
}

func (pb *Publisher) run(b *batch) (*metapb.Response, error) {
	ctx, done := pb.Work.Call(pb.Work.Ctx)
	defer done()
	if b.size > 0 {
		if err := pb.write(ctx, b); err != nil {
			if b.op.Files = nil; b.op.GetPack() != 0 { // a command without files makes the service delete the pack
				go func() { _, _ = pb.send(pb.Work.Ctx, b.op) }()
			}
			return nil, err
		}
	}
	return pb.send(ctx, b.op)
}

// send sends a command, and saves the new pack number that comes with the answer.
func (pb *Publisher) send(ctx context.Context, op *metapb.Publish) (*metapb.Response, error) {
	rep, err := pb.Send(ctx, op)
	if number := rfs.InodeID(rep.GetOffset()); number != 0 {
		pb.mu.Lock()
		defer pb.mu.Unlock()
		block := blockOf(rfs.InodeID(op.GetDir()))
		pb.numbers[block] = append(pb.numbers[block], number)
	}
	return rep, err
}

// number returns an unused object number for a pack, from the Raft group of a directory.
func (pb *Publisher) number(ctx context.Context, dir rfs.InodeID) (rfs.InodeID, error) {
	pb.mu.Lock()
	if have := pb.numbers[blockOf(dir)]; len(have) > 0 {
		defer pb.mu.Unlock()
		pb.numbers[blockOf(dir)] = have[:len(have)-1]
		return have[len(have)-1], nil
	}
	pb.mu.Unlock()
	op := new(metapb.Publish)
	if blockOf(dir) != 0 { // a command without a directory goes to the first group, and recalls nothing
		op.Dir = uint64(dir)
	}
	rep, err := pb.Send(ctx, op)
	return rfs.InodeID(rep.GetOffset()), err
}

// write makes the pack of a batch durable.
func (pb *Publisher) write(ctx context.Context, b *batch) error {
	buf := newBuffer(pb.Cache, b.layout, b.size)
	if buf == nil {
		return fmt.Errorf("no memory for a pack: %w", rfs.ErrUnsupported)
	}
	defer buf.Release()
	for i, p := range b.bytes {
		stripebuf.EachPiece(b.layout, b.op.Files[i].GetOffset(), len(p), func(shard uint8, off uint32, at, n int) {
			copy(buf.Shards[shard].Bytes(off, off+uint32(n)), p[at:])
		})
	}
	number, err := pb.number(ctx, rfs.InodeID(b.op.GetDir()))
	if err != nil {
		return err
	}
	b.op.Pack = uint64(number)
	o := pb.Targets.Object(number, b.layout)
	if err := o.Write(ctx, buf, stripeio.Plan{Kind: wire.Full, Synced: true}); err != nil {
		return err
	}
	return pb.Targets.Sync(ctx, b.layout, o.TakeTouched())
}
