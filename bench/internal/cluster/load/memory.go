package load

import (
	"context"
	"runtime"

	"rfs"
	"rfs/erasure"
	"rfs/internal/base/crc"
)

// The ranks of a node read at least coldBytes together and coldRank each, which is more than the processors' caches
// hold.
const (
	coldBytes = 256 << 20
	coldRank  = 16 << 20
)

// memoryTasks returns a task for each processor. Each step processes one row of a stripe as a client would: it copies
// the row and, depending on the phase's kind, computes checksums and parity.
func memoryTasks(p *Phase) ([]task, error) {
	code, err := erasure.New(p.K, p.M)
	if err != nil {
		return nil, err
	}
	tasks := make([]task, runtime.NumCPU())
	row := int64(p.K) * erasure.Piece
	rows := min(int64(max(coldRank, coldBytes/len(tasks)))/row+1, p.Steps)
	for i := range tasks {
		source, shards := make([]byte, rows*row), make([][]byte, p.K+p.M)
		tasks[i].prepare = func() { // a page lies on the NUMA node of the thread that touches it first
			for n := copy(source, pattern(row)); n < len(source); n *= 2 {
				copy(source[n:], source[:n])
			}
		}
		for j := range shards {
			shards[j] = make([]byte, erasure.Piece)
		}
		sums := make([]uint32, erasure.Piece/rfs.BlockSize)
		tasks[i].step = func(_ context.Context, i int64) (ops, bytes int64, err error) {
			for j, b := range shards[:p.K] {
				copy(b, source[i%rows*row+int64(j)*erasure.Piece:])
			}
			var summed [][]byte
			switch p.Kind {
			case Checksum:
				summed = shards[:p.K]
			case Encode:
				summed, err = shards, code.Encode(shards[:p.K], shards[p.K:])
			}
			for j, b := range summed {
				crc.Of(1, 0, uint8(j)).Blocks(sums, 0, b)
			}
			return 1, row, err
		}
	}
	return tasks, nil
}
