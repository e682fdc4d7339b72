package sim

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

func TestAFullClusterGetsTheSpaceOfSmallFilesBack(t *testing.T) {
	for _, cutAt := range variants[int64](0, 1, 10, 25) {
		t.Run(fmt.Sprint("power cut at sync ", cutAt), func(t *testing.T) { tellOfAFullCluster(t, cutAt) })
	}
}

// cutPowerAtSync waits for so many syncs of the targets' disks, and cuts the power.
func (s *story) cutPowerAtSync(n int64) {
	var syncs atomic.Int64
	due := make(chan struct{})
	for _, d := range s.c.stores {
		d.disk.OnOp(func(op vfs.Op, _ string) {
			if op == vfs.OpSync && syncs.Add(1) == n {
				close(due)
			}
		})
	}
	s.must(pause.Await(s.ctx, due))
	s.powerCut()
}

// packs returns the files with a number below n that lie in packs, by pack.
func (a actor) packs(n int) map[rfs.InodeID][]int {
	packs := map[rfs.InodeID][]int{}
	for i := range n {
		x, err := a.m.meta.(*session.Client).Lookup(a.s.ctx, a.s.dir, fmt.Sprint(i))
		if !errors.Is(err, rfs.ErrNotFound) {
			a.s.must(err)
		}
		if x.Place.Pack != 0 {
			packs[x.Place.Pack] = append(packs[x.Place.Pack], i)
		}
	}
	return packs
}

func tellOfAFullCluster(t *testing.T, cutAt int64) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		const files, size = 480, 1800
		a := s.actor("a")
		used := func() int64 {
			time.Sleep(4 * time.Second)
			st, err := s.c.admin.Statfs(s.ctx)
			s.must(err)
			return st.Used
		}
		for i := range files {
			a.put(fmt.Sprint(i), letters(size+i))
		}
		for i := range files {
			a.sync(fmt.Sprint(i))
		}
		bulk, err := s.c.admin.CreatePool(s.ctx, attr.PoolSpec{Name: "bulk", Scheme: placement.Scheme{K: 1, M: 1}, Slots: 1, Unit: 256 << 10})
		s.must(errors.Join(err, a.m.meta.(*session.Client).SetPool(s.ctx, s.dir, bulk))) // two targets fill quickly
		time.Sleep(targetLease)
		f := a.open("filler", client.OpenWrite)
		for off := int64(0); err == nil; off += rfs.DefaultUnit {
			_, err = f.WriteAt(s.ctx, make([]byte, rfs.DefaultUnit), off)
			err = errors.Join(err, f.Flush(s.ctx))
		}
		if _ = f.Close(s.ctx); !errors.Is(err, rfs.ErrNoSpace) {
			s.Fatal(err)
		}
		full, before, removed := used(), a.packs(files), map[int]bool{}
		packs := len(before)
		// Timing decides which files share a pack. The removal of any other file would free space without a merge.
		maps.DeleteFunc(before, func(_ rfs.InodeID, in []int) bool { return len(in) < 7 })
		var data int64
		for _, pack := range slices.Sorted(maps.Keys(before)) {
			for _, i := range before[pack][:3] { // the pack stays over half full
				_, err := a.Unlink(s.ctx, s.dir, fmt.Sprint(i))
				s.must(err)
				removed[i], data = true, data+int64(size+i)
			}
		}
		if cutAt > 0 {
			s.cutPowerAtSync(cutAt)
			time.Sleep(packRest + 10*time.Second)
		}
		// A rewrite of each pack alone would keep its parity, and free less than this.
		if freed := full - used(); freed < data*3/2 || len(removed) < files/5 {
			s.Errorf("%d bytes are freed for %d in %d files", freed, data, len(removed))
		}
		after := a.packs(files)
		if len(after) >= packs {
			s.Errorf("%d packs have become %d", packs, len(after))
		}
		for pack, in := range after {
			if before[pack] != nil {
				s.Errorf("files %v are still in their old pack", in)
			}
		}
		for b, i := s.actor("b"), 0; i < files; i++ {
			if !removed[i] {
				b.expect(fmt.Sprint(i), letters(size+i))
			}
		}
	})
}
