package grant

import (
	"testing"

	"rfs"
)

// A session that writes one record after the other gets ranges ahead, but not those for which another one waits.
func TestRangesAheadEndWhereOthersWait(t *testing.T) {
	f := &file{waiting: []*Use{{Grant: Grant{Holder: 2, Scope: Scope{Kind: Range, Span: Span{50, 60}}}}}}
	for _, c := range []struct {
		session rfs.SessionID
		ahead   bool
		to      int64
	}{{1, true, 50}, {1, false, 100}, {2, true, 100}} {
		if x := f.free(c.session, Span{10, 100}, c.ahead); x.To != c.to {
			t.Errorf("session %d, ahead %v: free to %d, want %d", c.session, c.ahead, x.To, c.to)
		}
	}
	if x := f.free(1, Span{55, 100}, true); x.From < x.To {
		t.Errorf("free within the range for which another session waits: %v", x)
	}
}
