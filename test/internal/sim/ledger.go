package sim

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

const (
	stripeBlocks = stripeSize / rfs.BlockSize
	firstBlocks  = 12 * stripeBlocks
)

// A ledger is a file of a hunt, and what its one writer was promised. The writer overwrites it, and appends to it. Each
// block has its own number and that of its write, which must not be below that of the last synced write.
type ledger struct {
	c      *cluster
	name   string
	ino    rfs.InodeID
	writes uint32
	fsyncs int

	mu     sync.Mutex
	synced map[int]uint32 // by block, from 0 without a gap
}

func newLedgers(ctx context.Context, c *cluster) (books []*ledger, err error) {
	m, err := c.mount(ctx, "founder", false, false)
	if err != nil {
		return nil, err
	}
	for i := range 2 {
		b := &ledger{c: c, name: fmt.Sprint("client", i), synced: map[int]uint32{}}
		f, a, err := m.Create(ctx, rfs.RootInode, b.name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		if err != nil {
			return nil, err
		}
		b.ino, books = a.Inode, append(books, b)
		if err := cmp.Or(b.write(ctx, f, 0, firstBlocks, b.synced), f.Sync(ctx), f.Close(ctx)); err != nil {
			return nil, err
		}
	}
	return books, c.unmount(ctx, m)
}

func blockOf(number int, write uint32) []byte {
	return bytes.Repeat(binary.LittleEndian.AppendUint64(nil, uint64(number)<<32|uint64(write)), rfs.BlockSize/8)
}

// write writes n blocks, and notes them in written.
func (b *ledger) write(ctx context.Context, f file, first, n int, written map[int]uint32) error {
	b.writes++
	var p []byte
	for i := first; i < first+n; i++ {
		p, written[i] = append(p, blockOf(i, b.writes)...), b.writes
	}
	_, err := f.WriteAt(ctx, p, int64(first)*rfs.BlockSize)
	return err
}

var errBrokenPromise = errors.New("synced bytes are lost")

// work changes the file, and reads the other one, until working ends. After a failure it starts a new client.
func (b *ledger) work(ctx, working context.Context, other *ledger, rng *rand.Rand) error {
	for pause.For(working, millis(rng, 500)) {
		m, err := b.c.mount(ctx, b.name, false, rng.IntN(2) == 0)
		if err != nil {
			continue
		}
		for err == nil && working.Err() == nil {
			if err = b.change(m.host.Life, m, rng); err == nil && rng.IntN(3) == 0 {
				err = other.read(m.host.Life, m)
			}
		}
		b.c.log.Info("sim: client ends", "at", b.name, "err", err)
		m.host.Kill(false)
		if _ = b.c.unmount(ctx, m); errors.Is(err, errBrokenPromise) {
			return err
		}
	}
	return nil
}

// change opens the file, and writes to it a few times. Faults may come between a write and its fsync.
func (b *ledger) change(ctx context.Context, m *mount, rng *rand.Rand) error {
	f, err := m.Open(ctx, b.ino, client.OpenWrite)
	if err != nil {
		return err
	}
	written, end := map[int]uint32{}, len(b.promised())
	for i := 0; i < 6 && err == nil; i++ {
		n := []int{1, 1, 3, stripeBlocks}[rng.IntN(4)]
		first := rng.IntN(end/n) * n
		if rng.IntN(4) == 0 {
			first, end = end, end+n
		}
		if err = cmp.Or(b.write(ctx, f, first, n, written), f.Flush(ctx)); err != nil ||
			!pause.For(ctx, millis(rng, 800)) || rng.IntN(3) == 0 {
			continue
		}
		if err = f.Sync(ctx); err == nil {
			b.c.log.Info("sim: synced", "at", b.name, "blocks", written)
			b.mu.Lock()
			maps.Copy(b.synced, written)
			b.mu.Unlock()
			b.fsyncs++
		}
	}
	return cmp.Or(err, f.Close(ctx))
}

func (b *ledger) promised() map[int]uint32 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.synced)
}

func (b *ledger) isUnsynced(ino rfs.InodeID, off int64) bool {
	return ino == b.ino && off >= int64(len(b.promised()))*rfs.BlockSize
}

// read checks the blocks that were synced before it began.
func (b *ledger) read(ctx context.Context, m *mount) error {
	want := b.promised()
	f, err := m.Open(ctx, b.ino, client.OpenRead)
	if err != nil {
		return err
	}
	p := make([]byte, len(want)*rfs.BlockSize)
	n, err := f.ReadAt(ctx, p, 0)
	if closed := f.Close(ctx); n < len(p) && (errors.Is(err, io.EOF) || errors.Is(err, rfs.ErrCorrupt)) {
		return fmt.Errorf("%w: %v gives %d of %d bytes: %w", errBrokenPromise, b.ino, n, len(p), err)
	} else if n < len(p) {
		return cmp.Or(err, closed)
	}
	for i, block := range slices.Collect(slices.Chunk(p, rfs.BlockSize)) {
		if got := binary.LittleEndian.Uint32(block); got < want[i] || !bytes.Equal(block, blockOf(i, got)) {
			return fmt.Errorf("%w: block %d of %v begins with write %d, and %d was synced", errBrokenPromise, i, b.ino, got, want[i])
		}
	}
	return nil
}

// audit reads the file with a new client.
func (b *ledger) audit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, longestCall)
	defer cancel()
	m, err := b.c.mount(ctx, "auditor of "+b.name, false, false)
	if err != nil {
		return err
	}
	return errors.Join(b.read(ctx, m), b.c.unmount(ctx, m))
}
