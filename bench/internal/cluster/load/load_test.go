package load

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/version"
)

func TestShuffledIsAPermutation(t *testing.T) {
	for _, n := range []int64{1, 2, 3, 4, 5, 1000, 1024, 1025} {
		seen, inPlace := make([]bool, n), 0
		for i := range n {
			if seen[shuffled(i, n)] = true; i > 0 && shuffled(i, n) == shuffled(i-1, n)+1 {
				inPlace++
			}
		}
		if slices.Contains(seen, false) || inPlace > 10 {
			t.Errorf("%d: %d follow their neighbour; seen: %v", n, inPlace, seen)
		}
	}
}

// After the stonewall a slow rank catches up, and each rank begins and finishes once.
func TestWearOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls [2][3]int
		var tasks []task
		for i, d := range []time.Duration{time.Second, 3 * time.Second} {
			tasks = append(tasks, task{
				begin: func() error { calls[i][0]++; return nil },
				step: func(ctx context.Context, _ int64) (int64, int64, error) {
					calls[i][1]++
					pause.For(ctx, d)
					return 1, 10, nil
				},
				finish: func() error { calls[i][2]++; return nil },
			})
		}
		team := newTeam(tasks, 100, false)
		first, _ := team.run(t.Context(), Lap{Stonewall: 6 * time.Second, WearOut: true})
		second, _ := team.run(t.Context(), Lap{Steps: first.Steps})
		s, err := team.collect()
		if first != (Done{6, true, 8, 80, 6 * time.Second}) || second != (Done{6, false, 12, 120, 12 * time.Second}) || calls != [2][3]int{{1, 6, 1}, {1, 6, 1}} {
			t.Errorf("%+v, then %+v; calls: %v", first, second, calls)
		}
		if n := len(s.Timeline); err != nil || n != 179 && n != 180 {
			t.Errorf("%d ticks, %v", n, err)
		}
	})
}

func (w *Worker) phase(t *testing.T, p Phase) (Done, error) {
	t.Helper()
	if _, err := w.Do(t.Context(), Order{Prepare: &p}); err != nil {
		t.Fatal(err)
	}
	done, err := w.Do(t.Context(), Order{Go: &Lap{}})
	return done.(Done), err
}

func TestMemory(t *testing.T) {
	w := &Worker{}
	defer w.Close()
	for _, kind := range []Kind{Copy, Checksum, Encode} {
		if d, err := w.phase(t, Phase{Kind: kind, Nodes: 1, Steps: 2, K: 3, M: 2}); err != nil || d.Ops == 0 || d.Bytes != d.Ops*3<<16 {
			t.Errorf("%s: %+v, %v", kind, d, err)
		}
	}
}

// Each phase that reads notices one wrong bit, wherever it is.
func TestReadersCompare(t *testing.T) {
	t.Chdir("/") // the worker changes it
	for _, tt := range []struct {
		make, read Kind
		set        Set
		steps      int64
	}{
		{Write, Read, Set{Size: 8192, Header: 512}, 3},
		{Write, Read, Set{Size: 5001, Shared: true}, 3},
		{Write, Random, Set{Size: 8192}, 6},
		{Create, Load, Set{Size: 3901, Shared: true}, 3},
		{Create, Epoch, Set{Size: 20_000}, 3},
	} {
		w := &Worker{Node: "a"}
		for _, o := range []Order{{Join: &Join{Version: version.Get().String(), Nodes: []string{"a"}, Name: "run", Dirs: []string{t.TempDir()}, Config: "/none"}}, {Make: true}, {Enter: true}} {
			if _, err := w.Do(t.Context(), o); err != nil {
				t.Fatal(err)
			}
		}
		p := Phase{Kind: tt.make, Nodes: 1, Ranks: 2, Steps: 3, Set: tt.set}
		p.Set.Name, p.Set.Transfer, p.Set.Count, p.Set.Check = "set", 8192, 3, true
		_, err1 := w.phase(t, p)
		p.Kind, p.Steps = tt.read, tt.steps
		if _, err2 := w.phase(t, p); err1 != nil || err2 != nil {
			t.Fatalf("%+v: %v, %v", tt, err1, err2)
		}
		path := w.runs[0] + "/set/0/file.0.0"
		b, _ := os.ReadFile(path)
		for _, at := range []int{0, 9, len(b) / 2, len(b) - 1} {
			b[at] ^= 1
			os.WriteFile(path, b, 0o644)
			if _, err := w.phase(t, p); !errors.Is(err, rfs.ErrCorrupt) {
				t.Errorf("%+v, byte %d: %v", tt, at, err)
			}
			b[at] ^= 1
		}
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	}
}
