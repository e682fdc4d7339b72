package admin

import (
	"strings"
	"testing"
	"time"

	"rfs/internal/observe/overview"
	"rfs/raftmeta/attr"
)

func TestLinesOfJobs(t *testing.T) {
	load := func(job string, uid uint32, op string, calls, bytes float64) attr.JobLoad {
		return attr.JobLoad{Job: job, OpCount: attr.OpCount{UID: uid, Op: op}, CallRate: calls, ByteRate: bytes, Load: 1, Clients: 2}
	}
	all := []attr.JobLoad{load("a", 1, "read", 100, 4<<20), load("a", 2, "write", 10, 1<<20), load("a", 1, "open", 30, 0), load("a", 1, "lookup", 20, 0), load("", 1, "read", 0.1, 10)}
	var out strings.Builder
	ShowTop(&out, all, false)
	var lines [][]string
	for line := range strings.Lines(out.String()) {
		lines = append(lines, strings.Fields(line))
	}
	if len(lines) != 3 || strings.Join(lines[1], " ") != "a 2 4.0 160 4.00 MiB 1.00 MiB read 100/s, open 30/s, lookup 20/s" || lines[2][0] != "-" {
		t.Errorf("%s", out.String())
	}
	if users := overview.Jobs(all, true); len(users) != 3 || users[0].UID != 1 || users[0].Calls != 150 || users[1].UID != 2 || users[1].Written != 1<<20 {
		t.Errorf("%+v", users)
	}
}

func TestHowLongASpaceLasts(t *testing.T) {
	now := time.Now()
	at := func(d time.Duration) *time.Time { return new(now.Add(d)) }
	for want, j := range map[string]attr.JobSpace{
		"never": {}, "": {State: attr.JobRemoving, Expires: at(time.Hour)}, "2d3h": {Expires: at(51 * time.Hour)}, "0h05m": {Expires: at(5 * time.Minute)},
		"now": {Expires: at(-time.Second)}, "when it is unmounted": {Expires: at(-time.Second), Mounts: 1},
	} {
		if got := jobEnds(&j, now); got != want {
			t.Errorf("%+v ends %q, want %q", j, got, want)
		}
	}
}

func TestASpaceThatHasNotSpreadSaysSo(t *testing.T) {
	for most, want := range map[int64]bool{0: false, 4: false, 8: true} {
		var out strings.Builder
		ShowJob(&out, &attr.JobSpace{Spread: true, Used: attr.Quota{Files: 9}, MostInGroup: most}, "default")
		if strings.Contains(out.String(), "has not spread") != want {
			t.Errorf("with %d files in one group: %s", most, &out)
		}
	}
}
