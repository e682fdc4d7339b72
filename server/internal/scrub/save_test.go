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
		store := openStore(t)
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

func TestARebuiltTargetIsIncompleteUntilItIsInSync(t *testing.T) {
	store := openStore(t)
	if err := store.SetScrubState(&chunkstore.ScrubState{Rebuilt: true}); err != nil {
		t.Fatal(err)
	}
	start := func() *Scrubber { return New(&chore.Host{Log: log}, &chore.Target{Store: store}, Options{}) }
	if start().Save(); !start().Rebuilt() {
		t.Error("a new pass has cleared the mark")
	}
	if start().InSync(); start().Rebuilt() {
		t.Error("the mark is back after a restart")
	}
}

var log = slog.New(slog.DiscardHandler)

func openStore(t *testing.T) *chunkstore.Store {
	o := chunkstore.Options{FS: vfs.NewDisk(0), Dir: "/target", ClusterID: rfs.NewUUID(), TargetID: rfs.NewUUID(), Capacity: 64 << 20, SegmentSize: 4 << 20, FlushInterval: -1, Log: log}
	if err := chunkstore.Format(o); err != nil {
		t.Fatal(err)
	}
	store, err := chunkstore.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return store
}
