package state

import (
	"rfs/placement"
	"rfs/raftmeta/codec"
)

// clock measures the age of files and ghosts. The leader copies its own time into last once a minute. A forward jump
// means an outage, during which nobody could use a file, or a wrong clock. In both cases the purge and the expiry of
// the trash pause for the length of the jump, or until the clock jumps back. owed is the rest of that pause.
type clock struct{ last, owed int64 }

func (r reader) clock() (clock, error) {
	v, err := r.get(keyOf(r.half, kClock))
	if v == nil || err != nil {
		return clock{}, err
	}
	d := codec.NewDecoder(v)
	c := clock{d.I64(), d.I64()}
	return c, d.End("clock")
}

func (tr *trash) putClock(t *Tx, c clock) {
	tr.clock = c
	t.set(keyOf(t.half, kClock), encodeNumbers(c.last, c.owed))
}

// pause makes the pause last at least for the reprieve of a recovery.
func (tr *trash) pause(t *Tx) {
	tr.putClock(t, clock{tr.clock.last, max(tr.clock.owed, int64(reprieve))})
}

// startClock is called before a trash or rule is added. If none existed before, the clock has not been ticking, so
// startClock resets it. What is left of a reprieve stays.
func (tr *trash) startClock(t *Tx) {
	for _, bin := range tr.bins {
		if !hasEnded(bin) {
			return
		}
	}
	hasRules := len(tr.lineage.ages) > 0
	t.fail(t.scan(keyOf(t.half, kAgeRule), nil, func(_, _ []byte) (bool, error) {
		hasRules = true
		return false, nil
	}))
	if hasRules {
		return
	}
	next := clock{last: t.served}
	if tr.cluster.has(placement.Version9) {
		next.owed = max(min(tr.clock.owed, int64(reprieve))-max(t.served-tr.clock.last, 0), 0)
	}
	tr.putClock(t, next)
}
