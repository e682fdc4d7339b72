package stripeio

import (
	"testing"
	"testing/synctest"

	"rfs/placement"
	"rfs/transport/wire"
)

func TestTheRequestsOfASync(t *testing.T) {
	for _, x := range []struct {
		name           string
		version        placement.Version
		bytes          int
		widen          bool
		commits, syncs int
	}{
		{"one cell", placement.Version7, 100, false, 0, 3},
		{"two cells", placement.Version7, 20 << 10, false, 0, 4},
		{"a stripe", placement.Version7, stripeSize, false, 0, 6},
		{"on top of others' bytes", placement.Version7, 100, true, 0, 6},
		{"older targets", placement.Version6, 100, false, 3, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, o := start(t)
			synctest.Wait()
			c.Map.Version = x.version
			prepare(t, o, wire.Partial, 0, 0, randomBytes(1, x.bytes))
			touched := o.TakeTouched()
			if x.widen {
				touched.Widen()
			}
			if err := o.ts.Sync(t.Context(), o.Layout, touched); err != nil {
				t.Fatal(err)
			}
			o.ts.PushCommits(t.Context()) // none is left
			commits, syncs := 0, 0
			for _, s := range c.Stores {
				s.Mu.Lock()
				commits, syncs = commits+s.Calls[wire.OpCommit], syncs+s.Calls[wire.OpSync]
				if s.Calls[wire.OpPrepare] > 0 && s.Calls[wire.OpSync] == 0 {
					t.Errorf("%s: a target with bytes had no SYNC", x.name)
				}
				s.Mu.Unlock()
			}
			if commits != x.commits || syncs != x.syncs {
				t.Errorf("%s: %d COMMITs and %d SYNCs, want %d and %d", x.name, commits, syncs, x.commits, x.syncs)
			}
		})
	}
}
