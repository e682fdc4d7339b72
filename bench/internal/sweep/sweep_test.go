package sweep

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs/internal/cli"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// model sweeps a file system that takes 5 ms for an open and 1 ns for a byte, times what slower says.
func model(t *testing.T, slower func(Point) int) (r *Report, cliffs []string) {
	t.Helper()
	o, m := Options{MaxSize: gib, Rounds: 3}, &Map{System: "<model>"}
	r = &Report{Maps: []*Map{m}, lines: must(o.lines())}
	err := o.sweep(m, r.lines, func(due []Point) error {
		for i, p := range due {
			if i > 0 && due[i-1].Place == userQuota && p.Place != userQuota {
				t.Errorf("%v runs after a user has got a quota", p)
			}
			bytes, opens := min(p.Size, p.calls()*p.Call), p.opens()
			m.add(&Result{Point: p, Opens: opens, Bytes: bytes * int64(opens), Time: time.Duration(5e6+bytes) * time.Duration(opens*slower(p))})
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range m.Cliffs {
		cliffs = append(cliffs, fmt.Sprintf("%s %s %s %s %.0f", c.Workload, c.Axis, c.From, c.To, c.Factor))
	}
	return r, cliffs
}

func planted(p Point) int {
	switch {
	case p.Workload == "write-files" && p.Size > 128*kib:
		return 3
	case p.Workload == "update" && p.Age == cloned:
		return 20
	case p.Workload == "read-stream" && p.Way != mapping:
		return 5
	case p.Workload == "append-lines" && p.Place == inJob:
		return 2
	}
	return 1
}

var plantedCliffs = []string{"update age old cloned 20", "read-stream way mmap syscall 5", "write-files size 120KiB 136KiB 3"}

func TestCliffsAreStepsBeyondTheBytes(t *testing.T) {
	r, cliffs := model(t, planted)
	if !slices.Equal(cliffs, plantedCliffs) {
		t.Errorf("found %q, want %q", cliffs, plantedCliffs)
	}
	var page, table strings.Builder
	if err := r.Page(&page); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`class="f3"><a href="#update">×20<`, "<b>×2.7</b>", "&lt;model&gt; has 3 cliffs", "--card:", ">1GiB<"} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %s", want)
		}
	}
	if r.Table(&table); !strings.Contains(table.String(), "5.5 ms -> 110 ms") {
		t.Errorf("the table lacks the times of the highest cliff:\n%s", &table)
	}
}

// The first two measurements of the centres, and of many other points, take 50 times as long.
func TestNoiseMakesNoCliffAndHidesNone(t *testing.T) {
	tries := map[Point]int{}
	_, cliffs := model(t, func(p Point) int {
		if tries[p]++; tries[p] < 3 && (p == p.workload().centre() || p.Size%15 == 0 || p.Order == strided) {
			return 50 * planted(p)
		}
		return planted(p)
	})
	if !slices.Equal(cliffs, plantedCliffs) {
		t.Errorf("found %q, want %q", cliffs, plantedCliffs)
	}
}

func TestOrders(t *testing.T) {
	offsets := func(order string) (list []int64) {
		for _, s := range (Point{Workload: "update", Size: 95, Call: 10, Order: order}).spans() {
			list = append(list, s.off)
		}
		return list
	}
	for order, want := range map[string]string{
		forward: "[0 10 20 30 40 50 60 70 80 90]", backward: "[90 80 70 60 50 40 30 20 10 0]", strided: "[0 40 80 10 50 90 20 60 30 70]",
	} {
		if got := fmt.Sprint(offsets(order)); got != want {
			t.Errorf("%s: %s, want %s", order, got, want)
		}
	}
	if got := offsets(random); slices.IsSorted(got) || !slices.Equal(slices.Sorted(slices.Values(got)), offsets(forward)) {
		t.Errorf("random: %v", got)
	}
}

// Each way writes the right bytes in each order, and finds a wrong one when it reads.
func TestWaysCheckTheirBytes(t *testing.T) {
	g := must(newProgram())
	for _, way := range []string{syscalls, stdio, mapping} {
		for _, order := range []string{forward, backward, strided, random} {
			dir := filepath.Join(t.TempDir(), "p")
			p := Point{Workload: "read-samples", Size: 20500, Call: 1000, Order: order, Way: way, Open: readWrite, Age: old}
			must(g.do(request{stepMake, dir, p}))
			if rep, err := g.run(p, dir); err != nil || rep.Bytes != p.Size {
				t.Errorf("%s, %s: read %d bytes: %v", way, order, rep.Bytes, err)
			}
			update := p
			update.Workload = "update"
			must(g.run(update, dir))
			if !slices.Equal(must(os.ReadFile(fileIn(dir, 0))), g.content(1, span{0, p.Size})) {
				t.Errorf("%s, %s: wrote wrong bytes", way, order)
			}
			if _, err := g.run(p, dir); !errors.Is(err, errWrongBytes) {
				t.Errorf("%s, %s: read of a changed file: %v", way, order, err)
			}
		}
	}
}

func TestBadOptionsNameTheRemedy(t *testing.T) {
	for want, o := range map[string]Options{
		"read-files, read-stream": {Workloads: []string{"reed"}},
		"size, call":              {Axes: []string{"sise"}},
		"plain, job, user":        {At: []string{"place=space"}},
		"from 1B to 4MiB":         {At: []string{"call=0"}},
		"no two points":           {At: []string{"open=o_append", "way=mmap"}},
	} {
		o.MaxSize = gib
		if _, err := o.lines(); !errors.Is(err, cli.ErrUsage) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q in it", err, want)
		}
	}
}
