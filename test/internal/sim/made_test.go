package sim

import (
	"testing"

	"rfs"
)

// A client is killed before it has reported the file that it made. Its worker hears of that only after another client has made a file
// of the same name. What another client saw before the death stays.
func TestADeathThatIsNoticedLate(t *testing.T) {
	for _, seen := range []bool{false, true} {
		h := &history{deaths: map[string]int64{}}
		call := func(client string, verb madeVerb, ino rfs.InodeID) {
			h.made = append(h.made, &madeOp{client: client, verb: verb, inode: ino, call: h.seq + 1, ret: h.seq + 2})
			h.seq += 2
		}
		call("dies", doMake, 1)
		if seen {
			call("other", doLook, 1)
		}
		h.noteDeath("dies")
		call("other", doMake, 2)
		h.undone("dies", true)
		if err := h.checkMade(); (err != nil) != seen {
			t.Errorf("seen %v: %v", seen, err)
		}
	}
}
