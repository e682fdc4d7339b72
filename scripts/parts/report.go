package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"text/tabwriter"
	"time"
)

// report prints the records of parts as a table, and then how to repeat those that have failed.
func (r runner) report(w io.Writer, parts []part, asJSON bool) error {
	records := map[string]record{}
	for _, p := range parts {
		records[p.name] = r.ledger.read(p.name)
	}
	if asJSON {
		return json.NewEncoder(w).Encode(records)
	}
	head := r.commit()
	var total time.Duration
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "part\tpassed at\tcommits since\ton\ttook\tstate")
	for _, p := range parts {
		rec, row := records[p.name], "-\t-\t-\t-"
		if last := rec.Passed; last.happened() {
			since, _ := r.git("rev-list", "--count", last.Commit.hash()+"^{commit}..HEAD") // this clone may lack it
			row = fmt.Sprintf("%s\t%s\t%s\t%v", last.Commit, cmp.Or(since, "?"), last.Ended.Format(time.DateOnly), last.took())
			total += last.took()
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", p.name, row, rec.state(head))
	}
	fmt.Fprintf(table, "total\t\t\t\t%v\n", total)
	for _, p := range parts {
		if f := records[p.name].Failed; f.happened() {
			fmt.Fprintf(table, "%s failed at %s, see %s. To repeat it:\n  %s\n", p.name, f.Commit, f.Log, f.Command)
		}
	}
	return table.Flush()
}

func (r record) state(head commit) string {
	switch {
	case r.Failed.happened():
		return "FAILED"
	case !r.Passed.happened():
		return "never run"
	case r.Passed.Commit != head:
		return "stale"
	case !r.Passed.Commit.is(head):
		return "passed, but not for a commit"
	case r.Passed.took() > limit:
		return "passed, but took too long"
	}
	return "passed"
}
