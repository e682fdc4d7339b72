package tenure

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"rfs"
	"rfs/placement"
)

const lease = 6 * time.Second

// A site has a pool of 2+1 on nodes 1 to 3, whose targets have the node's id. All are at the step 100 of tenure 5.
type site struct {
	*Judge
	t   *testing.T
	m   *placement.Map
	now time.Time
}

func home(i byte) Place {
	return Place{rfs.NodeID{i}, rfs.Addr{Network: "tcp", Address: fmt.Sprint("n", i), HostID: "boot"}, "disk"}
}

func newSite(t *testing.T) *site {
	heard := time.Unix(1000, 0)
	s, marks := &site{t: t, m: &placement.Map{}, now: heard}, map[rfs.TargetID]Mark{}
	for i := range byte(3) {
		at := home(i + 1)
		s.set(placement.AddNode(s.m, placement.Node{ID: at.Node, Addr: at.Addr}))
		x := placement.Target{ID: at.Node, Node: at.Node, Name: at.Name, Capacity: 1 << 30, State: placement.Up}
		s.set(placement.AddTarget(s.m, x))
		marks[x.ID] = Mark{5, 100}
	}
	s.set(placement.AddPool(s.m, "p", placement.Scheme{K: 2, M: 1}, 0, 0, 1))
	s.Judge = NewJudge(marks, lease, func(rfs.TargetID) time.Time { return heard })
	return s
}

func (s *site) set(m *placement.Map, err error) {
	if s.m = m; err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) running() {}
func (s *site) silent()  { s.now = s.now.Add(lease / 2) }
func (s *site) off() {
	s.silent()
	s.set(placement.SetTargetState(s.m, placement.Down, rfs.TargetID{1}))
}

// claims checks the verdict on a claim. want is a standing, or a part of the refusal.
func (s *site) claims(target byte, at Place, r Record, want any) {
	s.t.Helper()
	v, counts := s.Hear(s.m, s.now, rfs.TargetID{target}, Proof{at, r, true}, false)
	part, refused := want.(string)
	if counts || refused != (v.Refusal != "") || !strings.Contains(v.Refusal, part) || !refused && v.Standing != want {
		s.t.Errorf("%+v, counts: %v; want %v", v, counts, want)
	}
}

var (
	closed     = Record{Number: 5, Acked: 100, Sent: 100, Exact: true}
	crashed    = Record{Number: 5}
	copied     = Record{Number: 4, Acked: 900, Sent: 900, Exact: true}
	rebooted   = Place{home(1).Node, rfs.Addr{Network: "tcp", Address: "n1", HostID: "other"}, "disk"}
	renumbered = Place{home(1).Node, home(9).Addr, "disk"}
	squatter   = Place{home(9).Node, rebooted.Addr, "disk"}
)

func TestClaims(t *testing.T) {
	running, silent, off := (*site).running, (*site).silent, (*site).off
	unmarked := func(s *site) { s.off(); clear(s.marks) }
	for _, x := range []struct {
		name     string
		original func(*site)
		target   byte
		at       Place
		record   Record
		want     any
	}{
		{"quick restart", running, 1, home(1), closed, Current},
		{"restart with a heartbeat under way", running, 1, home(1), Record{Number: 5, Acked: 90, Sent: 100, Exact: true}, Current},
		{"crash", running, 1, home(1), crashed, Unproven},
		{"reboot", silent, 1, rebooted, crashed, Unproven},
		{"moved disk", off, 1, home(2), closed, Current},
		{"renumbered server", off, 1, renumbered, closed, Current},
		{"reinstalled server", off, 1, squatter, closed, Current},
		{"replaced disk", off, 9, rebooted, Record{}, Current},
		{"restored metadata", off, 1, home(1), Record{Number: 8, Exact: true}, Unproven},
		{"restart without a mark", unmarked, 1, home(1), Record{}, Current},
		{"copy without a mark", unmarked, 1, home(9), copied, Unproven},
		{"copy beside its original", running, 1, home(9), closed, "is running"},
		{"copy while the original is late", silent, 1, home(9), crashed, "is running"},
		{"copy of the whole machine", running, 1, rebooted, crashed, "is running"},
		{"old copy elsewhere", off, 1, home(9), copied, "old copy"},
		{"old copy without its record", off, 1, home(9), Record{}, Unproven},
		{"old copy in place", running, 1, home(1), copied, Old},
		{"earlier step", running, 1, home(1), Record{Number: 5, Acked: 90, Sent: 110, Exact: true}, Old},
		{"image of a running server", running, 9, renumbered, Record{}, "node.state_dir"},
		{"image of a stopped server", off, 9, renumbered, Record{}, "none of its targets"},
		{"address of another", running, 9, squatter, Record{}, "node.advertise"},
	} {
		t.Run(x.name, func(t *testing.T) {
			s := newSite(t)
			x.original(s)
			s.claims(x.target, x.at, x.record, x.want)
		})
	}
}

func TestClaimsAtTheSameTime(t *testing.T) {
	s := newSite(t)
	s.claims(1, home(1), copied, Old)
	s.claims(2, home(2), copied, "too few targets")

	s.claims(7, home(7), Record{}, Current)
	s.claims(6, Place{home(7).Node, home(7).Addr, "second"}, Record{}, Current)
	s.claims(7, home(8), Record{}, "is starting")
	s.claims(8, Place{home(7).Node, home(8).Addr, "disk"}, Record{}, "is starting")
	s.claims(8, Place{home(8).Node, home(7).Addr, "disk"}, Record{}, "is starting")
	s.now = s.now.Add(2 * lease)
	s.claims(7, home(8), Record{}, Current)
}

// Two of three disks are put back. Neither returns before the slot is forfeited, with its record or without.
func TestOldCopiesWaitForTheForfeit(t *testing.T) {
	for _, r := range []Record{copied, {}} {
		s := newSite(t)
		s.m.Version = placement.Version9
		s.off()
		s.set(placement.SetTargetState(s.m, placement.Down, rfs.TargetID{2}))
		s.claims(1, home(1), r, "rfs target lost")
		s.set(placement.DeclareLost(s.m, rfs.TargetID{1}))
		s.claims(1, home(1), r, "too few targets")
		s.set(placement.DeclareLost(s.m, rfs.TargetID{2}))
		if s.claims(1, home(1), r, Old); s.m.LastForfeit() == 0 {
			t.Error("the slot is not forfeited")
		}
	}
}

func TestPositions(t *testing.T) {
	const began = 100
	now := Position{Recoveries: 1, Leader: 7, Index: 200}
	for name, x := range map[string]struct {
		heard Position
		lacks bool
	}{
		"nothing heard":                {Position{}, false},
		"this leader":                  {now, false},
		"an earlier leader":            {Position{1, 6, began}, false},
		"before a recovery":            {Position{0, 6, 900}, false},
		"put back with its memory":     {Position{1, 7, 201}, true},
		"put back, and it has gone on": {Position{1, 6, began + 1}, true},
		"put back before a recovery":   {Position{2, 6, 5}, true},
	} {
		if now.Lacks(x.heard, began) != x.lacks {
			t.Errorf("%s: want %v", name, x.lacks)
		}
	}
}

func TestReports(t *testing.T) {
	for name, x := range map[string]struct {
		at             Place
		record         Record
		failed, counts bool
	}{
		"next step":               {home(1), Record{Number: 5, Acked: 100, Sent: 120}, false, true},
		"lost reply":              {home(1), Record{Number: 5, Acked: 90, Sent: 100}, false, true},
		"new leader":              {home(1), Record{Number: 5, Acked: 150, Sent: 160}, false, true},
		"new tenure":              {home(1), Record{Number: 6, Sent: 1}, false, true},
		"put back":                {home(1), Record{Number: 5, Acked: 90, Sent: 90}, false, false},
		"put back, and written":   {home(1), Record{Number: 5, Acked: 90, Sent: 120}, false, false},
		"earlier tenure":          {home(1), copied, false, false},
		"other place":             {home(9), closed, false, false},
		"failure":                 {home(1), Record{}, true, true},
		"failure on another node": {home(9), Record{}, true, false},
		"failure on an image":     {rebooted, Record{}, true, false},
	} {
		s, id := newSite(t), rfs.TargetID{1}
		v, counts := s.Hear(s.m, s.now, id, Proof{Place: x.at, Record: x.record}, x.failed)
		want := Mark{5, 100}
		if x.counts && !x.failed {
			want = Mark{x.record.Number, x.record.Sent}
		}
		if counts != x.counts || (v.Standing == Current) != (x.counts || x.failed) || s.Mark(id) != want {
			t.Errorf("%s: %+v, counts: %v, mark %v", name, v, counts, s.Mark(id))
		}
	}
}
