package sim

import (
	"errors"
	"fmt"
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

func tellOfAFullCluster(t *testing.T, cutAt int64) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		const files, size = 240, 2000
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
		full := used()
		for i := 0; i < files; i += 3 {
			_, err := a.Unlink(s.ctx, s.dir, fmt.Sprint(i))
			s.must(err)
		}
		if cutAt > 0 {
			s.cutPowerAtSync(cutAt)
			time.Sleep(packRest + 10*time.Second)
		}
		if freed := full - used(); freed < files/3*size*3/2 { // so parity is freed, too
			s.Errorf("%d bytes are freed", freed)
		}
		for b, i := s.actor("b"), 0; i < files; i++ {
			if i%3 != 0 {
				b.expect(fmt.Sprint(i), letters(size+i))
			}
		}
	})
}
