package scrub

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/vfs"
	"rfs/server/internal/chore"
)

// A regular pass that advances all the time rarely rewrites its file. A pass that an admin has asked for reads at full
// speed, and saves each minute.
func TestProgressIsSavedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, log := vfs.NewDisk(0), slog.New(slog.DiscardHandler)
		o := chunkstore.Options{FS: disk, Dir: "/target", ClusterID: rfs.NewUUID(), TargetID: rfs.NewUUID(), Capacity: 64 << 20, SegmentSize: 4 << 20, FlushInterval: -1, Log: log}
		if err := chunkstore.Format(o); err != nil {
			t.Fatal(err)
		}
		store, err := chunkstore.Open(o)
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		for asked, want := range map[bool]int{false: 3, true: 120} {
			s, saves := New(&chore.Host{Log: log}, &chore.Target{Store: store}, Options{Every: 30 * 24 * time.Hour}), 0
			s.plan.Begin(time.Now(), asked)
			for range 120 {
				time.Sleep(time.Minute)
				s.plan.Pass.Blocks++
				s.record(true)
				s.saveIfDue()
				if st, err := store.ScrubState(); err != nil {
					t.Fatal(err)
				} else if st.Pass.Blocks == s.plan.Pass.Blocks {
					saves++
				}
			}
			if saves != want {
				t.Errorf("asked %v: %d saves in two hours, want %d", asked, saves, want)
			}
		}
	})
}
