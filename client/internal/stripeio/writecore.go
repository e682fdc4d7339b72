package stripeio

import (
	"errors"
	"fmt"

	"rfs"
	"rfs/transport/wire"
)

// writeCore is the protocol of one stripe write as a step function: it has no
// clock, no goroutine and no connection. Its driver (version.commit) begins a round,
// carries out the actions, brings the answers back, and asks for the next step
// when no action is outstanding:
//
//	begin(legs, tag) -> PREPARE to each leg
//	  every leg Prepared at the tag      -> stepDone
//	  some refused: they have a newer    -> stepRetag: begin a round with a tag above newer;
//	                                        legs that took the old tag get RETAG, the others PREPARE
//	  refused in three rounds            -> stepOrder: ask the slot's leader for a turn first
//	  an old epoch, or a member is lost  -> stepRemap: report the lost, take a newer map,
//	                                        begin with new legs and the same tag
//	  some member had it complete        -> stepDone
//	  not now (fenced, another's turn)   -> stepWait, then resume: PREPARE to those legs again
//	  the payload did not arrive intact  -> resume: the same, a few times
//	  no space, session lost, bad input  -> stepFail: ABORT to the legs that took it
//
// A restarted write must not take effect twice: the slot's leader may have completed the first attempt for a reader,
// and another writer may have overwritten it since. So the write keeps its tag, or gets a higher one with the same
// Seq, by which members recognize a write that is already complete.
type writeCore struct {
	legs  []leg
	tag   rfs.Tag // the tag of this round
	newer rfs.Tag // the highest tag that a member named when it refused this write
	open  int     // actions whose answer is outstanding
	turns int     // refused rounds
	bad   int     // payloads that arrived damaged
	err   error   // why the write fails
	remap bool
	done  bool // a member had the version complete
}

// A leg is one target of the write set.
type leg struct {
	shard  uint8
	target rfs.TargetID
	state  legState
	tag    rfs.Tag // the tag with which the target accepted the version
}

type legState uint8

const (
	legIdle    legState = iota // to be sent a PREPARE
	legSent                    // PREPARE or RETAG is outstanding
	legTaken                   // has the version at leg.tag
	legRefused                 // has a newer tag
	legWaiting                 // could not answer now: fenced, starting, another writer's turn
	legLost                    // gave no answer
)

type legAction uint8

const (
	actNone legAction = iota
	actPrepare
	actRetag
)

type writeStep uint8

const (
	stepBusy  writeStep = iota // answers are outstanding
	stepSend                   // call next for each leg
	stepDone                   // committed
	stepRetag                  // retag(a tag above newer)
	stepOrder                  // ORDER at the leader, then retag
	stepRemap                  // take a newer map, then begin
	stepWait                   // back off, then resume
	stepFail                   // err says why
)

const (
	roundsPerTurn = 3 // refusals before the leader is asked to put the writers in order
	badPayloads   = 8 // payloads that arrive damaged before the write fails
)

// begin starts a write, or starts it again with the members of a newer map.
func (c *writeCore) begin(legs []leg, tag rfs.Tag) {
	c.legs, c.tag, c.open, c.remap = legs, tag, 0, false
}

// retag starts a round with a tag above all that the members have.
func (c *writeCore) retag(tag rfs.Tag) {
	c.tag = tag
	for i := range c.legs {
		if c.legs[i].state == legRefused {
			c.legs[i].state = legIdle
		}
	}
}

// repeat forgets the refusals, and starts a round with the same tag.
func (c *writeCore) repeat() {
	c.newer, c.turns = rfs.Tag{}, 0
	c.retag(c.tag)
}

// resume sends again to the legs that could not answer.
func (c *writeCore) resume() {
	for i := range c.legs {
		if c.legs[i].state == legWaiting {
			c.legs[i].state = legIdle
		}
	}
}

// next says what to send to leg i now, and counts it as outstanding.
func (c *writeCore) next(i int) legAction {
	l := &c.legs[i]
	switch {
	case l.state == legIdle:
		l.state = legSent
		c.open++
		return actPrepare
	case l.state == legTaken && l.tag != c.tag:
		l.state = legSent
		c.open++
		return actRetag
	}
	return actNone
}

// answered records the status with which leg i answered act; newer is the tag of a StaleTag.
func (c *writeCore) answered(i int, act legAction, st wire.Status, newer rfs.Tag) {
	c.open--
	l := &c.legs[i]
	switch st {
	case wire.StatusOK:
		l.state, l.tag = legTaken, c.tag
	case wire.StatusExist:
		l.state, l.tag, c.done = legTaken, c.tag, true
	case wire.StatusStaleTag:
		l.state = legRefused
		if c.newer.Less(newer) {
			c.newer = newer
		}
	case wire.StatusGone:
		// A leader has rolled the version back or is resolving it, so the RETAG failed. Send the bytes again.
		l.state = legIdle
		if act != actRetag {
			c.fail(fmt.Errorf("prepare on target %v: %v", l.target, st))
		}
	case wire.StatusStaleEpoch:
		l.state, c.remap = legWaiting, true
	case wire.StatusUnavailable, wire.StatusNotLeader, wire.StatusCancelled, wire.StatusUnresolved:
		l.state = legWaiting
	case wire.StatusBadPayload:
		l.state = legIdle
		if c.bad++; c.bad > badPayloads {
			c.fail(fmt.Errorf("target %v: payload arrived damaged %d times: %w", l.target, c.bad, rfs.ErrCorrupt))
		}
	case wire.StatusIO, wire.StatusReadOnly, wire.StatusCorrupt, wire.StatusInternal, wire.StatusNotFound:
		l.state, c.remap = legLost, true // the node answers, but the target's disk is gone or has moved
	case wire.StatusNoSpace:
		c.fail(fmt.Errorf("target %v: %w", l.target, rfs.ErrNoSpace))
	case wire.StatusSessionLost:
		c.fail(rfs.ErrSessionLost)
	default:
		err := st.Err()
		if err == nil {
			err = errors.New(st.String())
		}
		c.fail(fmt.Errorf("prepare on target %v: %w", l.target, err))
	}
}

// lost records that leg i gave no answer. The target may or may not have applied the request.
func (c *writeCore) lost(i int) {
	c.open--
	c.legs[i].state, c.remap = legLost, true
}

func (c *writeCore) fail(err error) {
	if c.err == nil {
		c.err = err
	}
}

// step returns the driver's next step. The driver first waits for all outstanding answers:
// no leg gets two requests at a time.
func (c *writeCore) step() writeStep {
	if c.open > 0 {
		return stepBusy
	}
	if c.done {
		return stepDone
	}
	if c.err != nil {
		return stepFail
	}
	if c.remap {
		return stepRemap
	}
	var idle, refused, waiting bool
	for _, l := range c.legs {
		idle = idle || l.state == legIdle || l.state == legTaken && l.tag != c.tag
		refused = refused || l.state == legRefused
		waiting = waiting || l.state == legWaiting
	}
	switch {
	case refused:
		if c.turns++; c.turns%roundsPerTurn == 0 {
			return stepOrder
		}
		return stepRetag
	case idle:
		return stepSend
	case waiting:
		return stepWait
	}
	return stepDone
}
