package sim

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

const (
	stripeBlocks = stripeSize / rfs.BlockSize
	ledgerBlocks = 12 * stripeBlocks // at most
)

// A ledger is a file of a hunt, and what its one program was promised. The program overwrites, extends and truncates
// it, from either node. Its changes have rising numbers, and a block holds the number of its write. No block may be
// older than its last synced change.
type ledger struct {
	*crew
	number   int
	isSparse bool // writes may leave holes
	isLog    bool // the program does not overwrite
	changes  uint32
	reach    int  // the file surely has no more blocks
	isBroken bool // a write has failed for bytes that were lost unsynced

	mu     sync.Mutex
	ino    rfs.InodeID // 0 until the file is durable
	synced promise
	cut    [ledgerBlocks]uint32 // the last truncation that may have removed each block
	sizes  []int                // of all truncations
}

// A promise has the size of a file in blocks, and the last change of each block, also beyond that size.
type promise struct {
	size   int
	blocks [ledgerBlocks]uint32
}

func blockOf(ino rfs.InodeID, number int, change uint32) []byte {
	word := 1<<63 | uint64(ino)<<40 | uint64(number)<<32 | uint64(change)
	return bytes.Repeat(binary.LittleEndian.AppendUint64(nil, word), rfs.BlockSize/8)
}

// change opens the file twice, maybe on two nodes. An fsync of the second open also covers the writes of the first.
func (b *ledger) change(rng *rand.Rand) error {
	if b.ino == 0 {
		if b.careless.Load() {
			return nil
		}
		if err := oneOf(rng, b.desks...).use(b.create); err != nil {
			return err
		}
	}
	next := b.synced // what an fsync would promise
	return oneOf(rng, b.desks...).use(func(ctx context.Context, first *seat) error {
		session := first.Session()
		if err := b.edit(ctx, first, rng, &next, func() bool { return true }); err != nil {
			return err
		}
		pause.For(ctx, millis(rng, oneOf(rng, 10, 3000)))
		b.putOff(ctx)
		lives := func() bool { return ctx.Err() == nil && first.Session() == session }
		return oneOf(rng, b.desks...).use(func(ctx context.Context, second *seat) error {
			return b.edit(ctx, second, rng, &next, lives)
		})
	})
}

func (b *ledger) create(ctx context.Context, m *seat) error {
	b.changes++
	name := fmt.Sprintf("ledger%d.%d", b.number, b.changes)
	f, a, err := m.Create(ctx, b.dir, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	if err != nil {
		return err
	}
	var next promise
	if err := cmp.Or(b.write(ctx, f, &next, 0, b.reach), b.sync(ctx, f), f.Close(ctx)); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ino, b.synced = a.Inode, next
	return nil
}

// edit makes a few changes. Faults may come between a change and its fsync, which promises next if counts says so.
func (b *ledger) edit(ctx context.Context, m *seat, rng *rand.Rand, next *promise, counts func() bool) error {
	f, err := m.Open(ctx, b.ino, client.OpenWrite)
	if err != nil {
		return err
	}
	for left := 1 + rng.IntN(5); left > 0 && err == nil; left-- {
		if next.size+3*stripeBlocks <= ledgerBlocks && !b.isSparse && b.doomed.Swap(false) {
			err = b.appendAndDie(ctx, m, f, rng, next)
		} else if careless := b.careless.Load(); careless || rng.IntN(3) > 0 && (left > 1 || rng.IntN(2) == 0) {
			if careless {
				left = 0
			}
			err = b.changeOnce(ctx, f, rng, next)
			b.h.log.Info("sim: changed", "at", m.process.host.Name, "inode", b.ino, "change", b.changes, "err", err)
			b.isBroken = b.isBroken || errors.Is(err, rfs.ErrCorrupt)
			pause.For(ctx, millis(rng, oneOf(rng, 10, 800)))
		} else if err = b.sync(ctx, f); err == nil && counts() {
			b.promise(m, next)
			err = b.commitOne(ctx, m, f, next, counts)
		}
	}
	return cmp.Or(err, f.Close(ctx))
}

// commitOne follows an fsync with a short write and another fsync, which a lone writer does in one round trip.
func (b *ledger) commitOne(ctx context.Context, m *seat, f *resume.File, next *promise, counts func() bool) error {
	block := next.size
	if !b.isLog && b.changes%2 == 0 {
		block = int(b.changes) % (next.size + 1)
	}
	if next.size+4*stripeBlocks > ledgerBlocks {
		return nil
	}
	err := b.write(ctx, f, next, block, 1)
	if b.isBroken = b.isBroken || errors.Is(err, rfs.ErrCorrupt); err != nil {
		return err
	}
	if err = b.sync(ctx, f); err == nil && counts() {
		b.promise(m, next)
	}
	return err
}

// touch truncates the file, or writes one block at or behind its end, and syncs that.
func (b *ledger) touch(ctx context.Context, m *seat, rng *rand.Rand) error {
	f, err := m.Open(ctx, b.ino, client.OpenWrite)
	if err != nil {
		return err
	}
	next := b.synced
	if next.size > stripeBlocks && rng.IntN(2) == 0 {
		err = b.truncate(ctx, f, &next, oneOf(rng, stripeBlocks, 1+rng.IntN(next.size)))
	} else {
		err = b.write(ctx, f, &next, next.size+rng.IntN(oneOf(rng, 2, 3*stripeBlocks)), 1)
	}
	if err = cmp.Or(err, b.sync(ctx, f)); err == nil {
		b.promise(m, &next)
	}
	return cmp.Or(err, f.Close(ctx))
}

// promise records a successful fsync.
func (b *ledger) promise(m *seat, next *promise) {
	b.h.log.Info("sim: synced", "at", m.process.host.Name, "inode", b.ino, "change", b.changes)
	b.fsyncs.Add(1)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.synced = *next
}

// appendAndDie kills the client after some PREPAREs of an append, while both nodes ask for the size.
func (b *ledger) appendAndDie(ctx context.Context, m *seat, f *resume.File, rng *rand.Rand, next *promise) error {
	defer m.process.host.Kill(false)
	m.process.countdown.arm(rng.IntN(4 * b.h.scheme.Width()))
	err := b.write(ctx, f, next, next.size, 1+rng.IntN(3*stripeBlocks))
	for _, d := range b.desks {
		_ = d.use(func(ctx context.Context, other *seat) error {
			_, err := other.Getattr(ctx, b.ino)
			return err
		})
	}
	return cmp.Or(err, errDied)
}

func (b *ledger) changeOnce(ctx context.Context, f *resume.File, rng *rand.Rand, next *promise) error {
	n, first := oneOf(rng, 1, 1, 3, stripeBlocks, 2*stripeBlocks), next.size
	dice, shorter := rng.IntN(8), 1+rng.IntN(min(next.size, oneOf(rng, stripeBlocks, ledgerBlocks)))
	if b.careless.Load() { // a truncation, a hole or the end of a stripe would make the targets flush
		if dice = 7; b.isLog {
			n = 1
		}
	}
	switch {
	case b.isBroken:
		b.isBroken = false
		return b.truncate(ctx, f, next, next.size)
	case dice == 0, dice == 6 && b.isSparse:
		return b.truncate(ctx, f, next, shorter)
	case dice < 5 && b.isSparse && b.reach > next.size: // a hole must not have the remains of failed writes
		return b.truncate(ctx, f, next, next.size)
	case dice < 5 && b.isSparse:
		first += rng.IntN(3 * stripeBlocks)
	case dice > 2 && !b.isLog:
		first = rng.IntN(next.size) / n * n
	}
	if first+n > ledgerBlocks {
		return b.truncate(ctx, f, next, shorter)
	}
	if err := b.write(ctx, f, next, first, n); err != nil || rng.IntN(4) == 0 {
		return err
	}
	return f.Flush(ctx)
}

func (b *ledger) write(ctx context.Context, f *resume.File, next *promise, first, n int) error {
	b.changes++
	b.h.log.Info("sim: write", "inode", f.Inode(), "change", b.changes, "first", first, "blocks", n)
	p := make([]byte, 0, n*rfs.BlockSize)
	for i := first; i < first+n; i++ {
		p, next.blocks[i] = append(p, blockOf(f.Inode(), i, b.changes)...), b.changes
	}
	next.size, b.reach = max(next.size, first+n), max(b.reach, first+n)
	_, err := f.WriteAt(ctx, p, int64(first)*rfs.BlockSize)
	if err != nil && ctx.Err() == nil && !errors.Is(err, rfs.ErrSessionLost) {
		for i := first; i < first+n; i++ {
			b.refused.Store(refusedBlock{f.Inode(), int64(i)}, true)
		}
	}
	return err
}

// A refusedBlock may have reached the targets, although the file has not grown.
type refusedBlock struct {
	ino    rfs.InodeID
	number int64
}

func (b *ledger) truncate(ctx context.Context, f *resume.File, next *promise, size int) error {
	b.changes++
	b.h.log.Info("sim: truncate", "inode", b.ino, "change", b.changes, "blocks", size)
	b.mu.Lock()
	for i := size; i < ledgerBlocks; i++ {
		b.cut[i], next.blocks[i] = b.changes, b.changes
	}
	next.size, b.synced.size, b.sizes = size, min(b.synced.size, size), append(b.sizes, size)
	b.mu.Unlock()
	err := f.Truncate(ctx, int64(size)*rfs.BlockSize)
	if err == nil {
		b.reach = size
	}
	return err
}

// check reads the blocks that were synced before it began.
func (b *ledger) check(ctx context.Context, fs *resume.FS) error {
	b.mu.Lock()
	ino, want, earlier := b.ino, b.synced, len(b.sizes)
	b.mu.Unlock()
	if ino == 0 {
		return nil
	}
	ctx = context.WithValue(ctx, recordedKey{}, func() { b.h.t.Errorf("a reader has truncated %v", ino) })
	p, err := readFile(ctx, fs, ino, want.size*rfs.BlockSize)
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range len(p) / rfs.BlockSize {
		block := p[i*rfs.BlockSize:][:rfs.BlockSize]
		got := binary.LittleEndian.Uint32(block)
		isHole := b.cut[i] >= want.blocks[i] && bytes.Count(block, []byte{0}) == len(block)
		if !isHole && (got < want.blocks[i] || !bytes.Equal(block, blockOf(ino, i, got))) {
			return &loss{ino, fmt.Errorf("block %d has write %d, and change %d was synced", i, got, want.blocks[i])}
		}
	}
	size := slices.Min(append([]int{want.size}, b.sizes[earlier:]...))
	if err != nil && size < want.size { // the error may be about bytes that were written since
		return err
	}
	return checkLength(ino, len(p), size*rfs.BlockSize, err)
}
