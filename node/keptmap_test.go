package node

import (
	"context"
	"errors"
	"testing"
	"time"

	"rfs"
	"rfs/internal/keptmap"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/metatest"
)

// move adds two nodes, drains node 0, and rebuilds node 1 after its death. One shard of each stripe stays in place.
func (b *build) move() {
	b.targets, b.ids = append(b.targets, nil, nil), append(b.ids, make([]rfs.TargetID, 2)...)
	b.start(3, 4)
	ctx := b.t.Context()
	metatest.OK(b.t, errors.Join(b.WaitUp(ctx, 5), b.Replace(ctx, 0), b.StopTarget(1), b.Replace(ctx, 1)))
	newTenant(b.t, b.DevCluster).used() // the strays are dropped
}

func (b *build) start(nodes ...int) {
	for _, i := range nodes {
		metatest.OK(b.t, b.StartTarget(b.t.Context(), i))
	}
}

func (b *build) stop(nodes ...int) {
	for _, i := range nodes {
		metatest.OK(b.t, b.StopTarget(i))
	}
}

// recoverUnheard recovers while all daemons are off. Only the dead one, which knows of fewer moves, may answer.
func (b *build) recoverUnheard(backup []byte) {
	b.stop(0, 2, 3, 4)
	recoverMeta(b.t, b.DevCluster, backup)
	b.start(0, 2, 3, 4)
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	defer cancel()
	if _, err := b.WaitMap(ctx, func(m *placement.Map) bool { return m.IsUp(b.ids[0]) }); err == nil {
		b.t.Error("a target is up in a position that it has left")
	}
	if why := b.targets[3].bays[0].failure(); !errors.Is(why, keptmap.ErrOutdated) {
		b.t.Errorf("a new target reports %v", why)
	}
}

func TestRestoreAfterMoves(t *testing.T) {
	for name, story := range map[string]func(b *build, backup []byte){
		"running daemons, twice": func(b *build, backup []byte) {
			recoverMeta(b.t, b.DevCluster, backup)
			b.check()
			recoverMeta(b.t, b.DevCluster, backup)
		},
		"restarts, and a node that is off": func(b *build, backup []byte) {
			metatest.OK(b.t, b.StopMeta(0))
			b.stop(0, 2, 3, 4)
			b.start(0, 2, 3)
			if silent := recoverMeta(b.t, b.DevCluster, backup); len(silent) != 2 {
				b.t.Errorf("the silent nodes are %q", silent)
			}
			b.stop(3)
			b.start(3, 4)
		},
		"nobody answers": func(b *build, backup []byte) {
			b.recoverUnheard(backup)
			recoverMeta(b.t, b.DevCluster, nil)
		},
		"only an outdated node answers": func(b *build, backup []byte) {
			metatest.OK(b.t, b.StopMeta(0))
			b.start(1)
			b.recoverUnheard(backup)
			recoverMeta(b.t, b.DevCluster, backup)
			metatest.OK(b.t, b.WaitUp(b.t.Context(), 5))
		},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			b := newBuild(t, 1, 1)
			backup := backUp(t, b.DevCluster, time.Hour)
			b.move()
			story(b, backup)
			b.check()
		})
	}
	simnet.Run(t, "a revoked key", func(t *testing.T) {
		b := newBuild(t, 1, 1)
		backup := backUp(t, b.DevCluster, time.Hour)
		b.move()
		metatest.OK(t, b.admin.Meta.RevokeKeys(t.Context(), "bad"))
		time.Sleep(b.opts.TargetLease)
		b.recoverUnheard(backup)
		if !metatest.Must[*placement.Map](t)(b.admin.Meta.RefreshMap(t.Context())).Revokes("bad") {
			t.Error("the key works while the targets wait for the next recovery")
		}
	})
	simnet.Run(t, "a lagging survivor", func(t *testing.T) {
		b := newBuild(t, 3, 1)
		b.check()
		metatest.OK(t, b.StopMeta(0))
		b.clean()
		b.move()
		recoverMeta(t, b.DevCluster, nil)
		b.check()
	})
}
