package explore

import (
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
)

// A bug changes one answer of the real code, to show that the search finds the loss that follows.
type bug string

const (
	drainingIsLost  bug = "a draining target that is down counts as lost"
	waitEnds        bug = "a resync stops waiting for one absent target"
	noHolders       bug = "fsync does not wait for all holders"
	writesBlindly   bug = "a slot takes writes while it awaits a target"
	releasesAlone   bug = "old versions are released while too few members are up"
	trimsAlone      bug = "a truncation ends once any k targets have it"
	forgetsFloors   bug = "a resync passes no floors on"
	trustsCopies    bug = "a copied floor counts as a TRIM"
	syncsAlone      bug = "a resync makes only its own target flush"
	dropsFolds      bug = "an unfinished fold is dropped while a holder is down"
	anyHolder       bug = "a write with bad blocks is dropped if any holder lacks it"
	flushesAnywhere bug = "a PREPARE with a flush counts as synced in any slot"
	asksNobody      bug = "a data target takes its first overlay by itself while the parity is away"
)

func (s *state) view() (stripe.View, []rfs.TargetID) {
	sl := s.slot()
	view, ids := sl.View()
	switch s.bug {
	case drainingIsLost:
		for i, t := range sl.Members {
			if s.m.Target(t).Draining {
				view.Absent.Remove(uint8(i))
			}
		}
	case dropsFolds:
		view.HolderAway = false
	case anyHolder:
		for i := range view.Members {
			view.Members[i].Current = view.Members[i].Holder
		}
	case waitEnds:
		view.Informed = view.Quorate()
	}
	return view, ids
}

func (s *state) canSync(view *stripe.View) bool {
	sl := s.slot()
	return s.m.CanSync(sl.Pool, sl.Slot) || s.bug == noHolders && !view.Cold()
}

func TestTheSearchFindsPlantedBugs(t *testing.T) {
	for b, within := range map[bug]bounds{
		drainingIsLost:  {2, 1, 2, nil, drains, 4},
		flushesAnywhere: {1, 1, 1, []kind{overlay}, allKinds, 3},
		waitEnds:        {2, 2, 0, []kind{overlay}, crashes, 3},
		noHolders:       {2, 2, 0, []kind{overlay}, crashes, 3},
		writesBlindly:   {1, 1, 1, []kind{overlay}, 0, 2},
		trimsAlone:      {1, 1, 0, []kind{trim}, 0, 2},
		forgetsFloors:   {1, 1, 1, []kind{trim}, crashes | drains, 3},
		trustsCopies:    {1, 1, 0, nil, strangeFloors, 1},
		asksNobody:      {2, 2, 1, []kind{first}, 0, 2},
		releasesAlone:   {2, 1, 0, []kind{full}, crashes, 3},
	} {
		b.wantFound(t, within)
	}
}

func (b bug) wantFound(t *testing.T, within bounds) {
	x := search{bounds: within, version: placement.Newest, bug: b}
	err := x.run()
	if t.Logf("%s: after %d states: %v", b, x.states, err); err == nil || !strings.Contains(err.Error(), "is lost") {
		t.Errorf("the search finds no loss if %s", b)
	}
}

func TestTheSearchFindsACircle(t *testing.T) {
	start, a, b, end := &trail{}, &trail{}, &trail{}, &trail{}
	a.sources, b.sources, end.sources = []*trail{start, b}, []*trail{a}, []*trail{start}
	if checkEnds(map[string]*trail{"start": start, "a": a, "b": b, "end": end}, []*trail{end}) == nil {
		t.Error("two states that lead only to each other pass")
	}
}
