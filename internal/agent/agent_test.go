package agent

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// transcript runs one launcher to its end, and returns the calls of Stdout and Exit.
func transcript(t *testing.T, l Launch) (calls []string, _ error) {
	g, err := Start(t.Context(), l.Launchers(), Handlers{
		Stdout: func(_ []string, line string) { calls = append(calls, line) },
		Exit: func(nodes []string, err error, last string) {
			calls = append(calls, fmt.Sprintf("%v %v %q", nodes, err, last))
		},
	})
	<-g.Exited()
	return calls, err
}

func TestLaunchers(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(bin+"/srun", []byte("#!/bin/sh\necho \"$@\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	one := []string{"a"}
	for _, c := range []struct {
		launch Launch
		want   []string
	}{
		{Launch{Nodes: one, Command: "echo root@{node}", Argv: []string{"work"}}, []string{"root@a work -- a", `[a] <nil> ""`}},
		{Launch{Nodes: []string{"a", "b"}, Job: "7", Argv: []string{"work"}}, []string{
			"--jobid=7 --overlap --nodes=2 --ntasks=2 --ntasks-per-node=1 --nodelist=a,b --mem=0 --cpu-bind=none --mpi=none " +
				"--no-kill --kill-on-bad-exit=0 --wait=0 work", `[a b] <nil> ""`}},
		{Launch{Nodes: one, Local: true, Argv: []string{"sh", "-c", `printf 'one\r\ntwo'; printf 'hello\nno route\n\n' >&2; exit 255`}},
			[]string{"one", "two", `[a] exit status 255 "no route"`}},
	} {
		if got, err := transcript(t, c.launch); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%+v: %q, %v; want %q", c.launch, got, err, c.want)
		}
	}
	if got, err := transcript(t, Launch{Nodes: one, Command: bin + "/missing {node}"}); !errors.Is(err, os.ErrNotExist) || len(got) != 1 {
		t.Errorf("a missing launcher: %q, %v", got, err)
	}
}

func TestStopKillsALauncherThatIgnoresItsInput(t *testing.T) {
	for _, detach := range []bool{false, true} {
		l := Launch{Nodes: []string{"a"}, Local: true, Detach: detach, Argv: []string{"sh", "-c", "exec sleep infinity"}}
		exit := make(chan error, 1)
		g, err := Start(t.Context(), l.Launchers(), Handlers{Exit: func(_ []string, err error, _ string) { exit <- err }})
		if err != nil {
			t.Fatal(err)
		}
		g.Stop(0)
		if err := <-exit; err == nil || !strings.HasPrefix(err.Error(), "signal: ") {
			t.Errorf("detach %v: %v", detach, err)
		}
	}
}

// One agent neither reads nor dies. The other gets all orders in sequence, and Stop returns.
func TestAStuckAgentHoldsNothingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		orders, killed, stuck := make(chan int), make(chan bool, 1), make(chan struct{})
		defer close(stuck)
		g, _ := Start(t.Context(), []Launcher{
			Simulated([]string{"a"}, func(_ io.Reader, _, _ io.Writer, kill <-chan struct{}) error {
				<-kill
				killed <- true
				<-stuck
				return nil
			}),
			Simulated([]string{"b"}, func(in io.Reader, _, _ io.Writer, _ <-chan struct{}) error {
				ReadOrders(t.Context(), in, orders)
				return nil
			}),
		}, Handlers{})
		for i := range 100 {
			g.Send(i)
		}
		for want := range 100 {
			if got := <-orders; got != want {
				t.Errorf("order %d arrived as number %d", got, want)
			}
		}
		if g.Stop(time.Second); len(killed) == 0 {
			t.Error("the agent was not killed")
		}
	})
}
