package fsck

import (
	"testing"

	"rfs"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A member that lacks a version is damaged only if the write has ended.
func TestAWriteUnderWayIsNoDamage(t *testing.T) {
	for state, want := range map[wire.State]int{wire.Prepared: 0, wire.Complete: 1} {
		h := &server.Holding{View: stripe.View{K: 2, M: 2}, Targets: make([]rfs.TargetID, 4), Held: make([][]stripe.Version, 4)}
		v := stripe.Version{ID: stripe.ID{Tag: rfs.Tag{HLC: 1, Session: 1}, Kind: wire.Full}, State: state, Length: 100}
		for pos := range uint8(4) {
			v.W.Add(pos)
			h.View.Members = append(h.View.Members, stripe.Member{Pos: pos, Readable: true, Whole: true})
		}
		h.Held[0], h.Held[2], h.Held[3] = []stripe.Version{v}, []stripe.Version{v}, []stripe.Version{v}
		if gone, _ := damageOf(h); len(gone) != want {
			t.Errorf("a version that is %v: %d parts are missing, want %d", state, len(gone), want)
		}
	}
}
