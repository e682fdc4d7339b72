package quarantine

import (
	"fmt"
	"strings"
	"testing"

	"rfs"
	"rfs/transport/wire"
)

// copies parses versions of a stripe with 2+2 shards. "F5a:01" is a complete Full version with clock 5, of session a,
// at positions 0 and 1. O is an overlay of shard 0, and P a prepared Full version. A and B are attempts of a fold.
func copies(text string, kept bool) (all []Copy) {
	for _, v := range strings.Fields(text) {
		for _, pos := range []byte(v[4:]) {
			c := Copy{W: rfs.ShardSet{0b1111}}
			c.Part = Part{rfs.Tag{HLC: uint64(v[1] - '0'), Session: rfs.SessionID(v[2])}, pos - '0', wire.FlagComplete}
			switch v[0] {
			case 'O':
				c.Flags, c.W = c.Flags|wire.FlagPartial, rfs.ShardSet{0b1101}
			case 'A', 'B':
				c.Flags, c.Tag.Seq = c.Flags|wire.FlagFold, uint32(v[0])
			case 'P':
				c.Flags = 0
			}
			if kept {
				c.Keeper[0] = pos
			}
			all = append(all, c)
		}
	}
	return all
}

func TestDecide(t *testing.T) {
	for _, c := range []struct {
		name, live, kept, back string
		want                   Verdict
		trimmed                uint64
		accepted, damaged      bool
	}{
		{name: "all is kept", kept: "F1a:01 F2a:03 O3b:3", back: "23", want: Restorable},
		{name: "one position twice", kept: "F2a:33"},
		{name: "a damaged overlay", kept: "O3a:0 F2a:01", damaged: true},
		{name: "only an old base suffices", kept: "F1a:01 F2a:3"},
		{name: "an abandoned fold", kept: "A2a:01 B2a:3", back: "2", want: Restorable},
		{name: "never complete", kept: "P2a:01"},
		{name: "complete on one", kept: "P2a:0 F2a:1", back: "2", want: Restorable},
		{name: "a stuck version", live: "F2a:0", kept: "F2a:1", back: "2", want: Restorable},
		{name: "interrupted", live: "P2a:01", kept: "F2a:01", back: "2", want: Restorable},
		{name: "restored", live: "F2a:0123", kept: "F2a:01", want: Needless},
		{name: "overwritten", live: "F3b:0123", kept: "F2a:01", want: Needless},
		{name: "retagged", live: "O3a:023", kept: "O2a:023", want: Needless},
		{name: "truncated", kept: "F2a:01", trimmed: 3, want: Needless},
		{name: "a later overlay", live: "O3b:023", kept: "F2a:01", back: "2", want: Restorable},
		{name: "a clock may be behind", live: "O1b:023", kept: "F2a:01", want: Unordered},
		{name: "one session", live: "F1a:0123", kept: "F2a:01", back: "2", want: Restorable},
		{name: "one keeper", live: "F1b:0123", kept: "F1b:3 O2a:3", back: "2", want: Restorable},
		{name: "an unsynced overwrite", live: "F1a:0123", kept: "F2a:01", accepted: true},
		{name: "a fold of a live overlay", live: "O2a:023", kept: "A2a:02", accepted: true},
		{name: "two folds of a live base and overlay", live: "F1a:0123 O2a:023", kept: "A2a:02 B2a:13", accepted: true},
		{name: "a fold of a lost base", live: "O2a:023", kept: "A2a:02 F1a:3", accepted: true, back: "2", want: Restorable},
		{name: "a fold in a forfeited slot", live: "O2a:023", kept: "A2a:02", back: "2", want: Restorable},
		{name: "an accepted loss", kept: "F2a:01", accepted: true, back: "2", want: Restorable},
	} {
		all := append(copies(c.kept, true), copies(c.live, false)...)
		all[0].Unusable = c.damaged
		missing, got := Decide(2, !c.accepted, rfs.Tag{HLC: c.trimmed}, all)
		back := ""
		for _, cs := range missing {
			back += fmt.Sprint(cs[0].Tag.HLC)
		}
		if got != c.want || back != c.back {
			t.Errorf("%s: verdict %d with %q, want %d with %q", c.name, got, back, c.want, c.back)
		}
	}
}
