package harness

import (
	"cmp"
	"iter"
	"slices"
)

// Rounds yields each candidate in turn, n times over, with the number of the round, which starts at 1.
func Rounds[T any](n int, candidates []T) iter.Seq2[int, T] {
	return func(yield func(int, T) bool) {
		for round := 1; round <= n; round++ {
			for _, c := range candidates {
				if !yield(round, c) {
					return
				}
			}
		}
	}
}

// GroupBy gathers the results that have the same key. The groups are in the order in which their keys first appear.
func GroupBy[T any, K comparable](results []T, key func(T) K) (groups [][]T) {
	for _, r := range results {
		if i := slices.IndexFunc(groups, func(g []T) bool { return key(g[0]) == key(r) }); i >= 0 {
			groups[i] = append(groups[i], r)
		} else {
			groups = append(groups, []T{r})
		}
	}
	return groups
}

// Middle sorts by key and returns the middle result, or the middle two if the count is even. It is meant for results
// that can be added up, so that a run with two rounds uses both.
func Middle[T any, K cmp.Ordered](results []T, key func(T) K) []T {
	if len(results) == 0 {
		return nil
	}
	sorted := slices.SortedFunc(slices.Values(results), func(a, b T) int { return cmp.Compare(key(a), key(b)) })
	return sorted[(len(sorted)-1)/2 : len(sorted)/2+1]
}

// Median returns the result with the median key, or the higher of the two in the middle. Without results it returns
// the zero value.
func Median[T any, K cmp.Ordered](results []T, key func(T) K) (median T) {
	if middle := Middle(results, key); len(middle) > 0 {
		return middle[len(middle)-1]
	}
	return median
}

// MedianOf is Median for plain numbers.
func MedianOf[T cmp.Ordered](values []T) T { return Median(values, func(v T) T { return v }) }
