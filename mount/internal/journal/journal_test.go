package journal

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/fair"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func create(t *testing.T) *Journal {
	j := must(Create())
	t.Cleanup(func() { unix.Close(j.FD) })
	return j
}

func TestAFullTableVoidsTheJournalMeanwhile(t *testing.T) {
	j := create(t)
	j.Lockers.entries = j.Lockers.entries[:2]
	first, _, third := j.Lockers.Add(Locker{Owner: 1}), j.Lockers.Add(Locker{Owner: 2}), j.Lockers.Add(Locker{Owner: 3})
	if j.Head.Voids.Load() == 0 {
		t.Error("a successor would go on without a record")
	}
	j.Lockers.Remove(third)
	j.Lockers.Remove(first)
	if next := must(Open(j.FD)); next.Head.Voids.Load() != 0 || len(next.Lockers.All()) != 1 || next.Lockers.All()[0].Owner != 2 {
		t.Errorf("the successor finds %v", next.Lockers.All())
	}
}

// The process dies before, between and after the two reads of a request that comes through the pipe.
func TestARequestInThePipeIsFound(t *testing.T) {
	request := bytes.Repeat([]byte{7}, 200)
	binary.NativeEndian.PutUint32(request, uint32(len(request)))
	for reads := range 3 {
		j, pipe, b := create(t), make([]int, 2), make([]byte, len(request))
		must(0, unix.Pipe2(pipe, unix.O_NONBLOCK))
		r := j.Requests.Take()
		r.SetPiped(true)
		must(unix.Write(pipe[1], request))
		for _, part := range [][2]int{{0, PipedFirst}, {PipedFirst, len(b)}}[:reads] {
			must(r.Read(pipe[0], b[:part[1]], part[0]))
		}
		for deaths := range uint8(2) {
			next := must(Open(j.FD)).Requests
			got := next.Pending(pipe[0], func(uint64) bool { return true })
			if len(got) != 1 || !bytes.Equal(got[0].Bytes, request) || got[0].Deaths != deaths {
				t.Errorf("after %d reads and %d deaths: %v", reads, deaths, got)
			}
			next.Keep(request)
			next.SetDeaths(Unique(request), 1)
		}
		if got := must(Open(j.FD)).Requests.Pending(pipe[0], func(uint64) bool { return false }); got != nil {
			t.Errorf("an answered request is pending: %v", got)
		}
		unix.Close(pipe[0])
		unix.Close(pipe[1])
	}
}

func TestOnlyUnstoredChangesAreLost(t *testing.T) {
	const stored, unstored, underWay, overtaken = 1, 2, 3, 4
	j, ada, bob := create(t), fair.Key{User: 1}, fair.Key{User: 2}
	cs := j.Changes
	cs.IsStored = func(ino rfs.InodeID) bool {
		if ino == overtaken {
			cs.Begin(Change{ino, ada, 0, true}).End()
		}
		return ino != unstored
	}
	cs.Begin(Change{stored, bob, 0, true}).End()
	cs.Begin(Change{unstored, ada, 0, true}).End()
	cs.Begin(Change{underWay, ada, 0, true})
	cs.Begin(Change{overtaken, ada, 0, true}).End()
	cs.Synced(stored)
	var lost []rfs.InodeID
	for range 2 { // a second death fails no handle again
		cs = must(Open(j.FD)).Changes
		cs.Lose(func(c Change) { lost = append(lost, c.Inode) })
	}
	if !slices.Equal(lost, []rfs.InodeID{unstored, underWay, overtaken}) {
		t.Errorf("%v are lost", lost)
	}
}

func TestNobodyUsesUpAnothersError(t *testing.T) {
	j, ada, bob, thread := create(t), fair.Key{User: 1}, fair.Key{User: 2}, uint32(unix.Gettid())
	j.Losses.Owe(7, ada, uint32(unix.Getpid()))
	ls := must(Open(j.FD)).Losses
	if ls.TellChange(bob, thread) || ls.TellLook(7, bob) || ls.TellLook(8, ada) || ls.TellSync(8) {
		t.Error("another user or inode gets an error")
	}
	for _, want := range []bool{true, false} {
		if got := []bool{ls.TellLook(7, ada), ls.TellChange(ada, 0), ls.TellChange(ada, thread), ls.TellSync(7)}; slices.Contains(got, !want) {
			t.Errorf("calls fail: %v, want %v", got, want)
		}
	}
	if left := must(Open(j.FD)).Losses; left.Any() {
		t.Errorf("%v are left", left.All())
	}
}
