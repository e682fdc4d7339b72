package twin

import (
	"errors"
	"io/fs"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestASeedGivesOneScriptThatCanBeReadBack(t *testing.T) {
	unused := map[string]bool{}
	for name := range calls {
		unused[name] = true
	}
	for seed := range uint64(60) {
		s, _ := Generate(seed, "")
		if again, _ := Generate(seed, ""); !reflect.DeepEqual(s, again) {
			t.Errorf("seed %d gives two scripts", seed)
		}
		if read, err := Parse(s.String()); err != nil || read.String() != s.String() {
			t.Errorf("seed %d: its script is read as another: %v", seed, err)
		}
		for _, step := range s.Steps {
			delete(unused, step.Call)
		}
	}
	if len(unused) > 0 {
		t.Errorf("no script has %v", unused)
	}
}

func TestBadScriptsAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"":                      "no kind",
		"turn":                  `line 1: no kind of script "turn"`,
		"turns\na":              "line 2: want a program and a call",
		"turns\nz stat f":       `no program "z"`,
		"turns\n- cut all":      `no call "cut"`,
		"turns\na put f 1":      "takes 3 arguments",
		"turns\na put f many 1": "want a number",
		"turns\na unlink /f":    "want a path below",
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestShrinkKeepsOnlyWhatFails(t *testing.T) {
	s, _ := Generate(1, "turns")
	needed := []Step{{"a", "get", []string{"1"}}, {"b", "get", []string{"2"}}, {"c", "get", []string{"3"}}}
	s.Steps[0], s.Steps[77], s.Steps[400] = needed[0], needed[1], needed[2]
	got := Shrink(s, func(less Script) bool {
		text := less.String()
		return !slices.ContainsFunc(needed, func(s Step) bool { return !strings.Contains(text, s.String()+"\n") })
	})
	if !reflect.DeepEqual(got.Steps, needed) {
		t.Errorf("left:\n%v", got)
	}
}

func TestALogWithZerosIsWrong(t *testing.T) {
	log := slices.Concat(record(30, 1), record(0, 2), record(5, 3))
	for n := range log {
		if _, _, err := records(log[:n]); err != nil {
			t.Errorf("the first %d bytes: %v", n, err)
		}
		if _, _, err := records(append(log[:n:n], 0)); err == nil {
			t.Errorf("a zero behind %d bytes passes", n)
		}
	}
}

func TestSurvivorsOfAPowerCut(t *testing.T) {
	for _, c := range []struct {
		got    string
		err    error
		synced int // -1: never
		right  bool
	}{
		{"ab", nil, 2, true}, {"ab", unix.EIO, 2, true}, {"", fs.ErrNotExist, -1, true},
		{"a", nil, 2, false}, {"", fs.ErrNotExist, 0, false}, {"ab\x00", nil, 2, false}, {"\x00", nil, -1, false}, {"", unix.ESTALE, -1, false},
	} {
		if err := checkSurvivor("f", []byte(c.got), c.err, []byte("abcd"), max(0, c.synced), c.synced >= 0); (err == nil) != c.right {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestADeadMountIsNoVerdict(t *testing.T) {
	dead := &mount{process: &process{ended: make(chan struct{})}, point: t.TempDir()}
	close(dead.ended)
	r := &run{name: "run", mounts: map[int]*mount{newMount: dead}, watchdog: time.NewTimer(patience)}
	_, last := r.lastTree()
	for what, err := range map[string]error{"the last tree": last, "a snapshot": r.revisit(1, newMount)} {
		if _, blamesRFS := errors.AsType[*Difference](err); err == nil || blamesRFS {
			t.Errorf("%s: %v, want an error that the mount has ended", what, err)
		}
	}
}

func TestOnlyTheFileOfTheLastStepMayBeUnfinished(t *testing.T) {
	file := func(bytes string, mtime int64) entry {
		return entry{unix.Stat_t{Mtim: unix.NsecToTimespec(mtime)}, "file", []byte(bytes)}
	}
	const old, now = 1, backdatedBefore + 1
	before := tree{"f": file("ab", old), "other": file("x", old)}
	after := moment{step: Step{Call: "append"}, tree: tree{"f": file("abcd", now), "other": before["other"]}}
	for name, c := range map[string]struct {
		got   tree
		right bool
	}{
		"a part":            {tree{"f": file("abc", now), "other": before["other"]}, true},
		"the old mtime":     {tree{"f": file("abc", old), "other": before["other"]}, false},
		"a hole":            {tree{"f": file("ab\x00d", now), "other": before["other"]}, false},
		"old bytes lost":    {tree{"f": file("a", now), "other": before["other"]}, false},
		"another file lost": {tree{"f": file("abc", now)}, false},
	} {
		if isPartOf(c.got, before, after) != c.right {
			t.Errorf("%s: want %v", name, c.right)
		}
	}
}

func TestOnlyTheStepThatADeathMetMayBeMissing(t *testing.T) {
	s, err := Parse("together\na log l 5 1\nc log l 5 2\nc log l 5 3\na count n flock\nc count n flock\na claim x\nb claim x")
	if err != nil {
		t.Fatal(err)
	}
	done, unsure, refused := outcome{}, outcome{unsure: true}, outcome{result: result{Errno: "EEXIST"}}
	for name, c := range map[string]struct {
		log    []byte
		count  byte
		claims [2]outcome
		right  bool
	}{
		"without it":          {record(5, 1), 1, [2]outcome{done, refused}, true},
		"with it":             {slices.Concat(record(5, 2), record(5, 1)), 2, [2]outcome{unsure, refused}, true},
		"a part of it":        {slices.Concat(record(5, 1), record(5, 2)[:20]), 1, [2]outcome{done, refused}, false},
		"a later record":      {slices.Concat(record(5, 1), record(5, 3)), 1, [2]outcome{done, refused}, false},
		"a sure record lost":  {record(5, 2), 1, [2]outcome{done, refused}, false},
		"a sure count lost":   {record(5, 1), 0, [2]outcome{done, refused}, false},
		"two claims succeed":  {record(5, 1), 1, [2]outcome{done, done}, false},
		"both claims refused": {record(5, 1), 1, [2]outcome{refused, refused}, false},
	} {
		got := tree{"l": {bytes: c.log}, "n": {bytes: []byte{c.count}}}
		if err := checkSums(got, s.Steps, []outcome{done, unsure, unsure, done, unsure, c.claims[0], c.claims[1]}); (err == nil) != c.right {
			t.Errorf("%s: %v", name, err)
		}
	}
}
