package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// A story has a repository and a ledger of its own. Its parts append a word to the file $RAN.
type story struct {
	*testing.T
	runner
}

const newCommit = "git -c user.name=test -c user.email=test@localhost commit -q --allow-empty -m next"

func newStory(t *testing.T) story {
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("RAN", filepath.Join(t.TempDir(), "ran"))
	s := story{t, runner{tree: t.TempDir(), ledger: ledger(t.TempDir()), out: io.Discard}}
	s.sh("git init -q && " + newCommit)
	return s
}

func (s story) sh(command string) string {
	s.Helper()
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir = s.tree
	out, err := cmd.CombinedOutput()
	if err != nil {
		s.Fatalf("%s: %v\n%s", command, err, out)
	}
	return string(out)
}

func saying(name, then string) part {
	return part{name: name, command: "echo " + name + ` >>"$RAN"; ` + then}
}

// call runs the parts that are due, and returns their words.
func (s story) call(budget time.Duration, parts ...part) ([]string, error) {
	s.sh(`: >"$RAN"`)
	err := s.runAll(s.Context(), due(parts, s.ledger, s.commit(), budget == unlimited), budget)
	return strings.Fields(s.sh(`cat "$RAN"`)), err
}

func (s story) runs(want string, budget time.Duration, parts ...part) error {
	s.Helper()
	ran, err := s.call(budget, parts...)
	if got := strings.Join(ran, " "); got != want {
		s.Errorf("these ran: %q, want %q (%v)", got, want, err)
	}
	return err
}

func (s story) shows(pattern string, parts ...part) {
	s.Helper()
	var out strings.Builder
	if err := s.report(&out, parts, false); err != nil || !regexp.MustCompile(pattern).MatchString(out.String()) {
		s.Errorf("the table lacks %s (%v):\n%s", pattern, err, &out)
	}
}

func TestALaterCallGoesOn(t *testing.T) {
	s := newStory(t)
	parts := []part{saying("a", ""), saying("b", "false"), saying("c", "")}
	s.runs("", limit-1, parts...)
	s.runs("a", limit, parts...)
	if err := s.runs("b", limit, parts...); err == nil {
		t.Error("a call has passed, although its part has failed")
	}
	s.shows(`\na +\w{10} +0 .* passed\nb +- .* FAILED\nc +- .* never run\n.*\nb failed at .*b.failed.log.*\n.*false\n`, parts...)
	s.runs("c", limit, parts...)
	s.runs("b", unlimited, parts...)
	s.sh(newCommit)
	s.shows(`\na +\w{10} +1 .* stale\n`, parts...)
	s.runs("a c b", unlimited, parts...)
}

func TestOnlyACleanTreeCounts(t *testing.T) {
	for name, c := range map[string]struct{ before, during, after string }{
		"a new file":       {before: "touch f", after: "rm f"},
		"changes stay":     {before: "touch f"},
		"edited meanwhile": {during: "touch f", after: "rm f"},
		"a source archive": {before: "rm -rf .git"},
	} {
		t.Run(name, func(t *testing.T) {
			s, p := newStory(t), saying("a", c.during)
			s.sh(c.before)
			s.runs("a", unlimited, p)
			s.shows(`\+changes`, p)
			s.sh(c.after)
			s.runs("a", unlimited, p)
		})
	}
}

func TestASearchTakesNewSeedsUntilItFails(t *testing.T) {
	s := newStory(t)
	p := part{name: "search", command: "echo " + seedWord + ` >>"$RAN"; test ! -e fault`, rounds: 3}
	full, _ := s.call(unlimited, p)
	short, _ := s.call(time.Hour, p)
	s.sh("touch fault")
	found, err := s.call(unlimited, p)
	seeds := slices.Concat(full, short, found)
	if slices.Sort(seeds); len(full) != 3 || len(found) != 1 || len(slices.Compact(seeds)) != 5 || err == nil {
		t.Fatalf("seeds %v, %v and %v: %v", full, short, found, err)
	}
	s.sh("rm fault")
	s.runs(found[0], time.Hour, p)
	if next, _ := s.call(time.Hour, p); slices.Equal(next, found) {
		t.Errorf("seed %v ran again after it had passed", next)
	}
}

func TestInterruptsAndDamageLeaveAPartDue(t *testing.T) {
	s, p := newStory(t), saying("a", "")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if s.run(ctx, p) == nil {
		t.Error("an interrupted part has passed")
	}
	s.runs("a", unlimited, p)
	if err := os.Truncate(s.ledger.path("a.json"), 40); err != nil {
		t.Fatal(err)
	}
	s.runs("a", unlimited, p)
}

func TestOneCallAtATimeRunsAPart(t *testing.T) {
	s := newStory(t)
	lock, err := s.ledger.lock("a")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if s.runs("b", unlimited, saying("a", ""), saying("b", "")) == nil {
		t.Error("the call has passed without one of its parts")
	}
}

func TestARecordFromTheFutureStarvesNoPart(t *testing.T) {
	s, a, b := newStory(t), saying("a", ""), saying("b", "")
	s.runs("a", unlimited, a)
	if err := s.ledger.write("b", record{Passed: result{Ended: time.Now().AddDate(1, 0, 0)}}); err != nil {
		t.Fatal(err)
	}
	s.sh(newCommit)
	s.runs("b a", unlimited, a, b)
}

func TestNames(t *testing.T) {
	parts := []part{{name: "race-a"}, {name: "racer"}, {name: "race-b"}, {name: "s3"}}
	got, err := named(parts, []string{"s3,race", "race-b"})
	if !slices.Equal(got, []part{parts[3], parts[0], parts[2]}) {
		t.Error(got, err)
	}
	if _, err := named(parts, []string{"rac"}); err == nil || !strings.Contains(err.Error(), `"rac"`) {
		t.Error(err)
	}
}
