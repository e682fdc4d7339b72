package tenure

import (
	"fmt"
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
)

// These searches try all orders of a few events on the real Judge. Each also has to find the losses of release 0.4,
// which are put back by hiding a part of the proof or of the verdict.

// A machine has the target 1. Each write is a bit.
type machine struct {
	Record
	writes, stepped uint   // what its store has, and had at the last step
	uptime          uint64 // goes back with a snapshot
}

// A history is the result of some events.
type history struct {
	machine
	snapshot machine
	mark     Mark
	reported uint // the writes that heartbeats have covered
	putBack  bool
}

type event string

const (
	write, takeSnapshot, putBack event = "write", "snapshot", "put back"
	beat, lostBeat, lostAnswer   event = "heartbeat", "lost heartbeat", "lost answer"
)

// search tries so many further events.
func (h history) search(s *site, left uint64, hideSteps bool) error {
	for _, e := range []event{write, takeSnapshot, putBack, beat, lostBeat, lostAnswer} {
		next, err := h.after(s, e, left, hideSteps)
		if err == nil && left > 1 && !next.Void {
			err = next.search(s, left-1, hideSteps)
		}
		if err != nil {
			return fmt.Errorf("%s; %w", e, err)
		}
	}
	return nil
}

// after returns the history after an event, whose number n no other has.
func (h history) after(s *site, e event, n uint64, hideSteps bool) (history, error) {
	switch h.uptime += 100; e {
	case write:
		h.writes |= 1 << n
	case takeSnapshot:
		h.snapshot = h.machine
	case putBack:
		h.machine, h.putBack = h.snapshot, true
	default:
		if h.writes != h.stepped && h.Step(h.uptime+n) {
			h.stepped = h.writes
		}
		if e != lostBeat {
			return h.afterBeat(s, e == beat, hideSteps)
		}
	}
	return h, nil
}

func (h history) afterBeat(s *site, answered, hideSteps bool) (history, error) {
	id, p := rfs.TargetID{1}, Proof{Place: home(1), Record: h.Record}
	if s.marks[id] = h.mark; hideSteps {
		p.Record = closed
	}
	_, counts := s.Hear(s.m, s.now, id, p, false)
	if counts && h.reported&^h.writes != 0 || !counts && !h.putBack {
		return h, fmt.Errorf("it has the writes %b of %b, and counts as current: %v", h.writes, h.reported, counts)
	}
	if h.mark = s.Mark(id); counts {
		h.reported |= h.stepped
	}
	if answered {
		h.Acked, h.Void = h.Sent, !counts
	}
	return h, nil
}

func TestNoSnapshotHidesAReportedWrite(t *testing.T) {
	m := machine{Record: closed, uptime: closed.Sent}
	h := history{machine: m, snapshot: m, mark: Mark{closed.Number, closed.Sent}}
	for _, planted := range []bool{false, true} {
		if err := h.search(newSite(t), 7, planted); (err != nil) != planted {
			t.Errorf("planted: %v, found: %v", planted, err)
		}
	}
}

// A daemon wants to serve a target.
type daemon struct {
	target rfs.TargetID
	Place
}

// daemonsOn returns the daemons that a machine may run. Each id and address is that of node 1, or one of two new ones.
func daemonsOn(boot string) (all []daemon) {
	from := []byte{1, 8, 9}
	for i := range 27 {
		d := daemon{rfs.TargetID{from[i%3]}, home(from[i/3%3])}
		d.Node, d.Addr.HostID = rfs.NodeID{from[i/9]}, boot
		all = append(all, d)
	}
	return all
}

// startDaemons lets each daemon claim, register and beat. The bits of order say whose turn it is. Refusals that
// contain ignored have no effect.
func (s *site) startDaemons(two [2]daemon, order uint, ignored string) error {
	admitted := []daemon{{rfs.TargetID{1}, home(1)}}
	var done [2]int
	for turn := range 6 {
		i := order >> turn & 1
		switch d := two[i]; done[i] {
		case 0:
			v, _ := s.Hear(s.m, s.now, d.target, Proof{d.Place, closed, true}, false)
			if v.Refusal != "" && (ignored == "" || !strings.Contains(v.Refusal, ignored)) {
				continue
			}
			for _, o := range admitted {
				if o.target == d.target || o.Node == d.Node || o.Addr.Address == d.Addr.Address {
					return fmt.Errorf("%+v displaces %+v in the order %06b", d, o, order)
				}
			}
			admitted = append(admitted, d)
		case 1:
			s.set(placement.AddNode(s.m, placement.Node{ID: d.Node, Addr: d.Addr}))
			x := placement.Target{ID: d.target, Node: d.Node, Name: d.Name, Capacity: 1 << 30, State: placement.Up}
			s.set(placement.AddTarget(s.m, x))
		default:
			if _, counts := s.Hear(s.m, s.now, d.target, Proof{d.Place, Record{Number: 7}, false}, false); !counts {
				return fmt.Errorf("%+v is admitted and cannot serve, in the order %06b", d, order)
			}
		}
		done[i]++
	}
	return nil
}

func (s *site) searchDaemons(ignored string) error {
	for _, a := range daemonsOn("a") {
		for _, b := range daemonsOn("b") {
			for order := range uint(1 << 5) { // the other orders only swap the two
				fresh := site{NewJudge(s.marks, lease, s.seen), s.t, s.m, s.now}
				if err := fresh.startDaemons([2]daemon{a, b}, order, ignored); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func TestNoDaemonDisplacesARunningOne(t *testing.T) {
	for _, planted := range []string{"", "is a copy", "system image", "advertises too", "is starting"} {
		if err := newSite(t).searchDaemons(planted); (err != nil) != (planted != "") {
			t.Errorf("planted: %q, found: %v", planted, err)
		}
	}
}
