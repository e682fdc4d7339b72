package placement

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"rfs"
)

// oneSlot returns the map after some events, such as "stop ab, start a". The slot has ec:4+2 on the targets a to f,
// and g and h are spares.
func oneSlot(t *testing.T, v Version, events string) *Map {
	t.Helper()
	m, slot := &Map{Version: v}, Slot{Epoch: 1}
	for _, name := range "abcdefgh" {
		id := rfs.UUID{byte(name)}
		m.Nodes, m.Targets = append(m.Nodes, Node{ID: id}), append(m.Targets, Target{ID: id, Node: id, State: Up})
		if name < 'g' {
			slot.Members = append(slot.Members, id)
		}
	}
	m.Pools = []Pool{{Scheme: Scheme{K: 4, M: 2}, Slots: []Slot{slot}}}
	for event := range strings.SplitSeq(events, ", ") {
		verb, names, _ := strings.Cut(event, " ")
		for _, name := range names {
			id, err := rfs.UUID{byte(name)}, error(nil)
			switch verb {
			case "stop":
				m, err = SetTargetState(m, Down, id)
			case "start":
				m, err = SetTargetState(m, Up, id)
			case "reboot":
				m, err = ReviveTarget(m, id)
			case "copy":
				m, err = ReviveIncomplete(m, id)
			case "report":
				m = SetSlotsSynced(m, id, SlotEpoch{Epoch: m.Pools[0].Slots[0].Epoch})
			case "drain":
				m, err = StartDrain(m, id)
			case "lose":
				m, err = DeclareLost(m, id)
			case "spare":
				m, err = StartMoves(m, []Move{{Index: 5, From: slot.Members[5], To: id}})
			case "restore":
				m = Recovered(m)
			case "upgrade":
				m, err = RaiseVersion(m, Version(name-'0'))
			default:
				err = rfs.ErrInvalid
			}
			if err != nil {
				t.Fatalf("%s: %s: %v", events, event, err)
			}
		}
	}
	return m
}

func TestWhomASlotAwaits(t *testing.T) {
	const onFour = "stop ef, report a, "
	for _, c := range []struct {
		v                  Version
		events, awaited    string
		canSync, forfeited bool
	}{
		{v: 9, events: "stop f", canSync: true},
		{v: 9, events: "stop ef"},
		{v: 9, events: "stop ef, report a", canSync: true},
		{v: 9, events: "reboot bcdef, stop a"}, // a power cut, and a dead disk
		{v: 9, events: "stop f, reboot bcde, stop a"},
		{v: 9, events: "stop f, reboot bcd, copy e, stop a", awaited: "af"},
		{v: 9, events: "stop fedcba, start bcdef"},
		{v: 9, events: onFour + "reboot abcd"},
		{v: 9, events: onFour + "stop a, start ef", awaited: "a"},
		{v: 9, events: onFour + "stop a, start ef, drain a", awaited: "a"},
		{v: 9, events: onFour + "stop a, start ef, lose a", forfeited: true},
		{v: 9, events: onFour + "stop a, lose a", awaited: "ef"},
		{v: 9, events: onFour + "stop a, lose ef, start a", canSync: true},
		{v: 9, events: onFour + "spare g, stop ag, start ef, spare h", awaited: "ag"},
		{v: 9, events: "drain ab, stop abc", awaited: "abc"},
		{v: 9, events: "stop a, drain a, stop bc", awaited: "abc"},
		{v: 9, events: "restore 1, start bcdef", awaited: "a"},
		{v: 9, events: "restore 1, start cdef, lose ab"}, // their server had the metadata, too
		{v: 9, events: "restore 1, start def, lose abc", forfeited: true},
		{v: 9, events: onFour + "restore 1, start bcdef, lose a", forfeited: true},
		{v: 9, events: "restore 1, start abcdef, report abcde, reboot abcd, stop e"},
		{v: 8, events: "stop ef", canSync: true},
		{v: 8, events: "reboot bcdef, stop a", awaited: "a"},
		{v: 8, events: "stop efa, start ef, upgrade 9", awaited: "a"},
	} {
		m := oneSlot(t, c.v, c.events)
		p, s, awaited := &m.Pools[0], &m.Pools[0].Slots[0], ""
		for _, id := range m.Awaited(p, s) {
			awaited += string(rune(id[0]))
		}
		if awaited != c.awaited || m.CanSync(p, s) != c.canSync || s.Forfeited != c.forfeited {
			t.Errorf("%+v: it awaits %q, CanSync is %v, Forfeited %v", c, awaited, m.CanSync(p, s), s.Forfeited)
		}
	}
}

func TestALossIsAcceptedOnlyAfterTheRebuild(t *testing.T) {
	const lost = "stop ef, report a, stop a, start ef, lose a"
	if _, err := AcceptLoss(oneSlot(t, Newest, lost)); !errors.Is(err, rfs.ErrInvalid) {
		t.Errorf("before the resync: %v", err)
	}
	m := oneSlot(t, Newest, lost+", report ef")
	next, err := AcceptLoss(m)
	if err != nil || !m.Pools[0].Slots[0].Forfeited || slices.ContainsFunc(next.Pools[0].Slots, func(s Slot) bool { return s.Forfeited }) {
		t.Errorf("after the resync: %+v, %v", next, err)
	}
}

func TestOneParityShardCoversADeadDiskAfterAPowerCut(t *testing.T) {
	m := oneSlot(t, Newest, "")
	m.Pools[0].Scheme = Scheme{K: 5, M: 1}
	members := m.Pools[0].Slots[0].Members
	for _, id := range members[1:] {
		m, _ = ReviveTarget(m, id)
	}
	m, _ = SetTargetState(m, Down, members[0])
	if awaited := m.Awaited(&m.Pools[0], &m.Pools[0].Slots[0]); len(awaited) > 0 {
		t.Errorf("the slot awaits %v", awaited)
	}
}

// Each forfeit puts all earlier bytes in doubt, also those of the files that were restored since the last one.
func TestOnlyAFurtherLossForfeitsASlotAgain(t *testing.T) {
	const lost = "stop ef, report a, stop a, start ef, lose a"
	first := oneSlot(t, Newest, lost).LastForfeit()
	for events, again := range map[string]bool{
		"stop b, start b":             false,
		"stop b, reboot b":            false,
		"stop b, lose b":              true,
		"stop b, copy b":              true,
		"stop bc, lose b, start c":    true,
		"report ef, stop bc, lose bc": true,
	} {
		if last := oneSlot(t, Newest, lost+", "+events).LastForfeit(); last > first != again {
			t.Errorf("%s: forfeits at %d and %d", events, first, last)
		}
	}
}
