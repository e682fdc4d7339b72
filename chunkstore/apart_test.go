package chunkstore_test

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// BenchmarkSmallBesideLarge is a 4 KiB Put while others store 1 MiB at a time on the same disk.
func BenchmarkSmallBesideLarge(b *testing.B) {
	o := storetest.Options(vfs.OS, b.TempDir())
	o.Capacity, o.SegmentSize, o.FlushInterval, o.Upgrade = 4<<30, 256<<20, time.Second, true
	s := storetest.Open(b, o)
	var stop atomic.Bool
	var large sync.WaitGroup
	for w := range 4 {
		large.Go(func() {
			v := chunkstore.Version{Kind: chunkstore.Full, Length: 1 << 20, State: chunkstore.Complete}
			p := storetest.Aligned(1 << 20)
			key := rfs.ShardKey{Inode: rfs.InodeID(100 + w)}
			crcs := storetest.CRCs(key, v, p)
			for i := 1; !stop.Load(); i++ {
				v.Tag = storetest.Tag(i)
				if err := s.Put(key, v, p, crcs); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	v := chunkstore.Version{Kind: chunkstore.Full, Length: 4096, State: chunkstore.Complete}
	p := storetest.Aligned(4096)
	var took []time.Duration
	for i := 0; b.Loop(); i++ {
		key := rfs.ShardKey{Inode: 7, Stripe: uint32(i % 1000)}
		v.Tag = storetest.Tag(i + 1)
		crcs := storetest.CRCs(key, v, p)
		begin := time.Now()
		if err := s.Put(key, v, p, crcs); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(begin))
	}
	stop.Store(true)
	large.Wait()
	slices.Sort(took)
	for _, q := range []int{50, 99} {
		b.ReportMetric(float64(took[len(took)*q/100].Microseconds()), fmt.Sprintf("p%d-µs", q))
	}
}
