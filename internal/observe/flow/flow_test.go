package flow

import (
	"maps"
	"testing"

	"rfs"
)

func TestEachCountIsTakenOnce(t *testing.T) {
	var m Meter
	for account := range rfs.InodeID(4) {
		m.Add(account, Read, 10)
		m.Add(account, Read, int(account))
	}
	got := m.Take(2)
	if len(got) != 2 {
		t.Errorf("two accounts: %v", got)
	}
	maps.Copy(got, m.Take(2))
	if want := (map[rfs.InodeID]Counts{1: {Read: 11}, 2: {Read: 12}, 3: {Read: 13}}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if rest := m.Take(2); len(rest) > 0 {
		t.Errorf("taken again: %v", rest)
	}
	for account := range m.accounts.Range {
		t.Errorf("the idle account %v stays", account)
	}
}

func TestAddAllocatesNothing(t *testing.T) {
	var m Meter
	if n := testing.AllocsPerRun(100, func() { m.Add(1<<40, Fetched, 1) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
