package node

import (
	"context"
	"testing"

	"rfs/chunkstore"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/transport"
	"rfs/transport/arena"
)

func TestTheArenaFollowsDisksAndMemory(t *testing.T) {
	for _, c := range []struct {
		targets      int
		configured   bool
		memory, want int64
	}{{24, false, 512 << 30, 6 << 30}, {24, false, 32 << 30, 2 << 30}, {24, false, 1 << 30, 256 << 20}, {0, false, 512 << 30, 256 << 20}, {24, true, 512 << 30, 256 << 20}} {
		cfg := config.DefaultDaemon()
		cfg.Transport.Mode, cfg.Transport.ArenaGrows, cfg.Storage.Targets = config.ModeTCP, !c.configured, make([]config.Target, c.targets)
		if connect.SizeArena(&cfg, c.memory); cfg.Transport.Arena.Bytes != c.want {
			t.Errorf("%+v: %v", c, cfg.Transport.Arena)
		}
	}
}

// One disk after the other hangs, and its requests take all the memory that they can get.
func TestAHungDiskKeepsOnlyItsOwnMemory(t *testing.T) {
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	for targets, each := range map[int]int{2: 64 << 20, 8: 16 << 20, 24: minDiskMemory} {
		a, err := arena.New(arena.Config{Bytes: 256 << 20})
		if err != nil {
			t.Fatal(err)
		}
		var held []transport.Buf
		for i, m := range divideMemory(a, 128<<20, targets) {
			for b, err := m.Get(noWait, arena.MaxClass); err == nil; b, err = m.Get(noWait, arena.MaxClass) {
				held = append(held, b)
			}
			if st, want := a.Stats(), int64(min((i+1)*each, 128<<20)); st.Used != want || st.Limit != 256<<20 {
				t.Errorf("%d of %d disks hang: %+v, want %d bytes in use", i+1, targets, st, want)
			}
		}
		unseen := a.Stats().Mapped
		if a.Chunks(func(mem []byte) { unseen -= int64(len(mem)) }); unseen != 0 {
			t.Errorf("%d disks: an RDMA device would miss %d bytes", targets, unseen)
		}
		for _, b := range held {
			b.Release()
		}
		if err := a.Close(); err != nil || a.Stats().Mapped != 0 {
			t.Errorf("%d disks: %v, %+v", targets, err, a.Stats())
		}
	}
}

func TestTheIndexCacheFollowsTheCapacity(t *testing.T) {
	caches := storeCaches{share: 300e6, maxOwn: 2000e6}
	for capacity, want := range map[int64]int64{1e12: 0, 30e12: 30 * 64e6, 120e12: 2000e6} {
		var o chunkstore.Options
		release, own := caches.set(&o, capacity), int64(0)
		if o.IndexCache != nil {
			own = o.IndexCache.MaxSize()
		}
		if release(); own != want {
			t.Errorf("a target of %d bytes has its own cache of %d, want %d", capacity, own, want)
		}
	}
}
