package bench

import (
	"errors"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/erasure"
	"rfs/internal/base/crc"
)

// The floor is a lower bound on the cost of I/O. It performs only those steps that the design of rfs requires for each
// MiB, with ec:4+2 and targets on the same host:
//
//	write   copy into the stripe; parity; checksums; copy to the target; checksums; write to its store
//	read    read from the store; checksums; copy to the client; checksums; copy into the program's buffer

const (
	floorK, floorM = 4, 2
	floorShard     = 1 << 20 / floorK
	// floorMemory is the buffer size of the client, and also of the targets: one stripe.
	floorMemory = (floorK + floorM) << 20
)

// A floor holds the buffers of a program, a client and the targets. One file serves as the targets' store.
type floor struct {
	store           *os.File
	program         []byte
	client, targets []byte
	sums            []uint32
}

// openFloor returns the task that does a floor's step for each MiB.
func openFloor(path string, step func(f *floor, mib int) error) (task, error) {
	store, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	f := &floor{store, touched(1 << 20), touched(floorMemory), touched(floorMemory), make([]uint32, floorShard/rfs.BlockSize)}
	return task{do: func(i int) error { return step(f, i) }, end: store.Close}, err
}

// touched returns n bytes of nonzero data, so that their pages are already faulted in.
func touched(n int) []byte { return withoutZeros(make([]byte, n)) }

func withoutZeros(b []byte) []byte {
	for i := range b {
		b[i] = byte(i*i>>8) | 1
	}
	return b
}

// shardOf returns the part of memory that holds one shard of the given MiB of the file.
func shardOf(memory []byte, mib, shard int) []byte {
	return memory[int(storeOffset(mib, shard)%floorMemory):][:floorShard]
}

func storeOffset(mib, shard int) int64 {
	return (int64(mib)*(floorK+floorM) + int64(shard)) * floorShard
}

func writeFloor(p rank) (task, error) {
	code, err := erasure.New(floorK, floorM)
	if err != nil {
		return task{}, err
	}
	shards := make([][]byte, floorK+floorM)
	return openFloor(p.named("floor", 0), func(f *floor, mib int) error {
		for at := 0; at < floorShard; at += erasure.Piece { // while the bytes are in the processor's cache
			for i := range shards {
				if shards[i] = shardOf(f.client, mib, i)[at:][:erasure.Piece]; i < floorK {
					copy(shards[i], f.program[i*floorShard+at:])
				}
			}
			if err := code.Encode(shards[:floorK], shards[floorK:]); err != nil {
				return err
			}
			for _, b := range shards {
				f.checksums(b)
			}
		}
		for i := range shards {
			b := shardOf(f.targets, mib, i)
			sent := send(b, shardOf(f.client, mib, i))
			f.checksums(b)
			if _, err := f.store.WriteAt(b, storeOffset(mib, i)); sent != nil || err != nil {
				return errors.Join(sent, err)
			}
		}
		return nil
	})
}

func readFloor(p rank) (task, error) {
	return openFloor(p.named("floor", 0), func(f *floor, mib int) error {
		for i := range floorK {
			there, here := shardOf(f.targets, mib, i), shardOf(f.client, mib, i)
			_, err := f.store.ReadAt(there, storeOffset(mib, i))
			f.checksums(there)
			if err := errors.Join(err, send(here, there)); err != nil {
				return err
			}
			f.checksums(here)
			copy(f.program[i*floorShard:], here)
		}
		return nil
	})
}

func (f *floor) checksums(b []byte) { crc.Of(1, 0, 0).Blocks(f.sums[:len(b)/rfs.BlockSize], 0, b) }

// send copies bytes as the transport does between the processes of a host.
func send(to, from []byte) error {
	local := []unix.Iovec{{Base: &to[0]}}
	local[0].SetLen(len(to))
	_, err := unix.ProcessVMReadv(os.Getpid(), local, []unix.RemoteIovec{{Base: uintptr(unsafe.Pointer(&from[0])), Len: len(from)}}, 0)
	return err
}
