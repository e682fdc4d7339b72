// Testsum reads the events of `go test -json` and prints a summary for people: a
// line for each package, all output of failed tests, the skipped tests by reason, the slowest tests,
// and at the end one line with the counts:
//
//	1234 passed, 0 failed, 2 skipped
//
// Lines that daemons have logged go from a failed test's output to a file, so that the test's own messages come first.
//
// People often see only the tail of a log. So the end names the failed tests again, and repeats each line of theirs
// that ends with "run again: COMMAND".
//
// It exits 1 when a test or a package failed, or when none ran.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"rfs/internal/base/testlogs"
)

// event is one line of test2json; see `go doc test2json`.
type event struct {
	Action, Package, Test, Output, ImportPath string
	Elapsed                                   float64
}

type name struct{ pkg, test string }

type summary struct {
	passed, failed, skipped int
	badPackages             int
	output                  map[name][]string // the output of tests and packages that are still running
	skips                   map[string][]name // by their reason
	slow                    []event
	failures                []string // the tests and packages that failed
	again                   []string // commands that run failed tests again
}

func main() {
	s := newSummary()
	if err := s.read(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "testsum:", err)
		os.Exit(2)
	}
	if !s.close(os.Stdout) {
		os.Exit(1)
	}
}

func newSummary() *summary {
	return &summary{output: map[name][]string{}, skips: map[string][]name{}}
}

func (s *summary) read(r io.Reader, w io.Writer) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(w, lines.Text()) // not an event, but a message of the go command
			continue
		}
		s.add(e, w)
	}
	for n := range s.output { // a test binary that panics under test2json ends no package
		s.endPackage(event{Action: "fail", Package: n.pkg}, w)
	}
	return lines.Err()
}

func (s *summary) add(e event, w io.Writer) {
	n := name{e.Package, e.Test}
	switch e.Action {
	case "output":
		s.output[n] = append(s.output[n], e.Output)
	case "build-output":
		fmt.Fprint(w, e.Output)
	case "build-fail":
		s.badPackages++
	case "pass", "fail", "skip":
		if e.Test == "" {
			s.endPackage(e, w)
		} else {
			s.endTest(e, w)
		}
		delete(s.output, n)
	}
}

func (s *summary) endTest(e event, w io.Writer) {
	switch e.Action {
	case "pass":
		s.passed++
		s.slow = append(s.slow, e)
	case "skip":
		s.skipped++
		n := name{e.Package, e.Test}
		why := reason(s.output[n])
		s.skips[why] = append(s.skips[why], n)
	case "fail":
		s.failed++
		fmt.Fprintf(w, "FAIL %s %s (%.1fs)\n%s", e.Package, e.Test, e.Elapsed, s.failure(name{e.Package, e.Test}))
	}
}

func (s *summary) endPackage(e event, w io.Writer) {
	switch e.Action {
	case "pass":
		fmt.Fprintf(w, "ok  \t%s\t%.1fs\n", e.Package, e.Elapsed)
	case "skip":
		fmt.Fprintf(w, "?   \t%s\t[no test files]\n", e.Package)
	case "fail":
		s.badPackages++
		// If the package's process died, the output of the tests that never ended shows why.
		for n := range s.output {
			if n.pkg == e.Package {
				fmt.Fprintf(w, "---- %s %s\n%s", n.pkg, n.test, s.failure(n))
				delete(s.output, n)
			}
		}
		fmt.Fprintf(w, "FAIL\t%s\t%.1fs\n", e.Package, e.Elapsed)
	}
}

var (
	daemonLine  = regexp.MustCompile(`^\s*(time=\S+ level=|\d{4}/\d\d/\d\d [\d:]+ )(DEBUG|INFO|WARN|ERROR) `)
	framingLine = regexp.MustCompile(`^\s*(=== (RUN|PAUSE|CONT|NAME) |--- FAIL: )`)
)

// failure returns the output of a failed test, and collects the commands that rerun it.
func (s *summary) failure(n name) string {
	s.failures = append(s.failures, strings.TrimSpace(n.pkg+" "+n.test))
	var own, logged strings.Builder
	for l := range strings.Lines(strings.Join(s.output[n], "")) { // a long line comes in several events
		if _, command, ok := strings.Cut(l, "run again: "); ok {
			s.again = append(s.again, strings.TrimSpace(command))
		}
		if daemonLine.MatchString(l) {
			logged.WriteString(l)
		} else if !framingLine.MatchString(l) {
			own.WriteString(l)
		}
	}
	if strings.Count(logged.String(), "\n") < 8 { // so few lines bury nothing, and may be a part of the test's message
		return own.String() + logged.String()
	}
	return own.String() + testlogs.KeepText(n.pkg+" "+n.test, logged.String())
}

var logLine = regexp.MustCompile(`\.go:\d+: (.+)`)

// reason returns the message of a skipped test, which is the last one that it logged.
func reason(output []string) string {
	for _, l := range slices.Backward(output) {
		if m := logLine.FindStringSubmatch(l); m != nil {
			return m[1]
		}
	}
	return "no reason given"
}

// printSkips prints each reason once, with its first test in each package and the number of the others.
func (s *summary) printSkips(w io.Writer) {
	for _, why := range slices.Sorted(maps.Keys(s.skips)) {
		fmt.Fprintln(w, "SKIP", why)
		tests := map[string][]string{}
		for _, n := range s.skips[why] {
			tests[n.pkg] = append(tests[n.pkg], n.test)
		}
		for _, pkg := range slices.Sorted(maps.Keys(tests)) {
			fmt.Fprintf(w, "       %s %s", pkg, tests[pkg][0])
			if others := len(tests[pkg]) - 1; others > 0 {
				fmt.Fprintf(w, " and %d more", others)
			}
			fmt.Fprintln(w)
		}
	}
}

func (s *summary) close(w io.Writer) bool {
	s.printSkips(w)
	slices.SortFunc(s.slow, func(a, b event) int { return int(1000 * (b.Elapsed - a.Elapsed)) })
	fmt.Fprintln(w, "slowest:")
	for _, e := range s.slow[:min(8, len(s.slow))] {
		fmt.Fprintf(w, "  %8v  %s %s\n", time.Duration(e.Elapsed*float64(time.Second)).Round(10*time.Millisecond), e.Package, e.Test)
	}
	for _, failed := range s.failures[:min(20, len(s.failures))] {
		fmt.Fprintln(w, "FAIL", failed)
	}
	if s.badPackages > 0 {
		fmt.Fprintf(w, "%d packages did not pass\n", s.badPackages)
	}
	fmt.Fprintf(w, "%d passed, %d failed, %d skipped\n", s.passed, s.failed, s.skipped)
	if len(s.again) > 0 {
		fmt.Fprintf(w, "to run again what failed:\n  %s\n", strings.Join(s.again, "\n  "))
	}
	return s.badPackages == 0 && s.failed == 0 && s.passed > 0
}
