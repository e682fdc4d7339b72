package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// named returns the parts that the words name, or all if there are no words.
func named(parts []part, words []string) ([]part, error) {
	words = strings.Fields(strings.ReplaceAll(strings.Join(words, " "), ",", " "))
	if len(words) == 0 {
		return parts, nil
	}
	var chosen []part
	for _, word := range words {
		matches := func(p part) bool { return strings.HasPrefix(p.name+"-", word+"-") }
		if !slices.ContainsFunc(parts, matches) {
			return nil, fmt.Errorf("there is no part %q: `make test-all FOR=0` lists them", word)
		}
		for _, p := range parts {
			if matches(p) && !slices.Contains(chosen, p) {
				chosen = append(chosen, p)
			}
		}
	}
	return chosen, nil
}

// due returns the parts that have not passed at a commit, and the searches. The part that has not run for the longest
// time comes first, so one that keeps failing does not starve the others. With full, the further rounds of the searches
// follow.
func due(parts []part, l ledger, head commit, full bool) []part {
	var first, again []part
	ran := map[part]time.Time{}
	for _, p := range parts {
		r := l.read(p.name)
		if ran[p] = r.Passed.Ended; r.Failed.happened() {
			ran[p] = r.Failed.Ended
		}
		if ran[p].After(time.Now()) { // the clock was wrong
			delete(ran, p)
		}
		if p.rounds > 0 || r.Failed.happened() || !r.Passed.Commit.is(head) {
			first = append(first, p)
		}
		for i := 1; full && i < p.rounds; i++ {
			again = append(again, p)
		}
	}
	slices.SortStableFunc(first, func(a, b part) int { return ran[a].Compare(ran[b]) })
	return append(first, again...)
}
