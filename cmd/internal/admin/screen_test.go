package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gdamore/tcell/v2"

	"rfs/internal/observe/overview"
	"rfs/raftmeta/attr"
)

func TestTopInATerminal(t *testing.T) { synctest.Test(t, testTopInATerminal) }

func testTopInATerminal(t *testing.T) {
	o := overview.Overview{
		Jobs:    []overview.Job{{Name: "heavy" + strings.Repeat("_", 200) + "42", UID: 1, Rates: overview.Rates{Load: 9, Ops: map[string]float64{"lookup": 500}}}, {Name: "busy\x1b[2J", Rates: overview.Rates{Load: 1, Calls: 900}}},
		Now:     overview.Rates{Read: 3 << 20},
		History: []attr.Period{{Read: 0}, {Read: 10 << 20}},
	}
	for i := range 300 {
		o.Nodes = append(o.Nodes, overview.Node{Name: fmt.Sprint("node", i), Targets: []overview.Target{{State: "up", Used: 1, Capacity: 1}, {State: "down"}}})
	}
	screen := tcell.NewSimulationScreen("UTF-8")
	if err := screen.Init(); err != nil {
		t.Fatal(err)
	}
	defer screen.Fini()
	const width, height = 100, 24
	screen.SetSize(width, height)
	failures, ended := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(ended)
		RunTop(t.Context(), screen, "load", time.Second, func(context.Context) (overview.Overview, error) {
			select {
			case err := <-failures:
				return overview.Overview{}, err
			default:
				return o, nil
			}
		})
	}()
	shows := func(parts ...string) {
		t.Helper()
		synctest.Wait()
		var text strings.Builder
		for i := range width * height {
			cell, _, _ := screen.Get(i%width, i/width) // GetContents would share its cells with the next drawing
			text.WriteString(cell)
		}
		var found bool
		rest := text.String()
		for _, part := range parts {
			if _, rest, found = strings.Cut(rest, part); !found {
				t.Fatalf("the screen lacks %q of %q, in this order: %s", part, parts, &text)
			}
		}
	}
	shows("600 targets, 300 down", "3.00 MiB/s  ▁█", "heavy__.._____42", "lookup 500/s", `busy\u001b[2J`, "node0   █X", "by load")
	screen.InjectKey(tcell.KeyRune, 's', 0)
	shows("busy", "heavy", "by requests")
	for range 5 {
		screen.InjectKey(tcell.KeyPgDn, 0, 0)
		synctest.Wait()
	}
	shows("node299")
	failures <- errors.New("no metadata replica leads")
	time.Sleep(time.Second)
	screen.InjectKey(tcell.KeyHome, 0, 0)
	shows("critical: the metadata service has not answered for 1s", "no metadata replica leads", "600 targets")
	time.Sleep(time.Second)
	shows("600 targets")
	screen.InjectKey(tcell.KeyRune, 'q', 0)
	<-ended
}
