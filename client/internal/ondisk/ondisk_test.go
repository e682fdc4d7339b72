package ondisk_test

import (
	"testing"
	"time"

	"rfs/client/internal/ondisk"
	"rfs/client/internal/parttest"
	"rfs/internal/diskcache"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

func start(f *parttest.File) (*ondisk.Version, *ondisk.Cache) {
	v, c := new(ondisk.Version), new(ondisk.Cache)
	c.SetStore(new(diskcache.Store))
	v.Init(ondisk.Deps{Env: f.Env, Cache: c, Opens: &f.Opens, Grants: &f.Grants, Size: &f.Size})
	f.Opens.Close(true)
	return v, c
}

func TestOnlyALeasedFileAtRestHasAVersion(t *testing.T) {
	parttest.Run(t, grant.Read, func(t *testing.T, f *parttest.File) {
		v, _ := start(f)
		check := func(what string, a attr.Attr, want bool) {
			t.Helper()
			if v.Learn(&attr.OpenResult{Attr: a, Grant: f.Grants.Number}); (v.Current() != nil) != want {
				t.Errorf("%s has the version %v", what, v.Current())
			}
		}
		check("a file at rest", f.Attr, true)
		check("a file with a writer", attr.Attr{Change: 1, Writers: true}, false)
		check("a file with a truncation", attr.Attr{Change: 1, Trims: []attr.Trim{{}}}, false)
		check("an outdated answer", attr.Attr{}, false)
		f.Grants.Set(grant.None, 2, time.Now())
		check("a shared file", f.Attr, false)
		f.Grants.Set(grant.Read, 3, time.Now())
		f.Opens.Open(true)
		check("a file that is written here", f.Attr, false)
		f.Opens.Close(true)
		check("a file that was written here", f.Attr, false)
	})
}

func TestAChangeOrALossGivesNewKeys(t *testing.T) {
	parttest.Run(t, grant.Read, func(t *testing.T, f *parttest.File) {
		v, c := start(f)
		keys := map[diskcache.Key]bool{}
		add := func(off int64) {
			v.Learn(&attr.OpenResult{Attr: f.Attr, Grant: 1})
			ps := ondisk.Pieces{Content: v.Current(), Losses: c.LossesOf(f.Env, f.Layout.Pool)}
			p, _ := ps.At(off)
			keys[p.Key] = true
		}
		add(0)
		if add(diskcache.MaxPiece - 1); len(keys) != 1 {
			t.Error("one piece has two keys")
		}
		add(diskcache.MaxPiece)
		f.Attr.Change++
		add(0)
		f.Map.Epoch, f.Map.Pool(f.Layout.Pool).Slots[0].Lost.End = 2, 2
		if add(0); len(keys) != 4 {
			t.Errorf("two pieces, a change and a loss have %d keys", len(keys))
		}
	})
}

func TestASuccessorContinuesTheWaitAfterALoss(t *testing.T) {
	parttest.Run(t, grant.Read, func(t *testing.T, f *parttest.File) {
		_, c := start(f)
		lose := func() {
			f.Map.Epoch++
			f.Map.Pool(f.Layout.Pool).Slots[0].Lost.End++
		}
		passOn := func(want time.Duration) {
			t.Helper()
			next := new(ondisk.Cache)
			next.Inherit(f.Env, c.Seen())
			if c = next; c.LossesOf(f.Env, f.Layout.Pool).Unsettled() != want {
				t.Errorf("the successor waits for %v, want %v", c.LossesOf(f.Env, f.Layout.Pool).Unsettled(), want)
			}
			time.Sleep(20 * time.Second)
		}
		passOn(0)
		lose()
		passOn(time.Minute)
		passOn(40 * time.Second)
		passOn(20 * time.Second)
		lose()
		passOn(time.Minute)
	})
}
