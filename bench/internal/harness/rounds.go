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

// MedianRound returns the result with the median key. If the count is even, it combines the two in the middle with
// plus, so that a run with two rounds uses both. Without results it returns the zero value.
func MedianRound[T any, K cmp.Ordered](results []T, key func(T) K, plus func(low, high T) T) (median T) {
	n := len(results)
	if n == 0 {
		return median
	}
	sorted := slices.SortedFunc(slices.Values(results), func(a, b T) int { return cmp.Compare(key(a), key(b)) })
	if n%2 == 1 {
		return sorted[n/2]
	}
	return plus(sorted[n/2-1], sorted[n/2])
}

// Median is MedianRound for results that cannot be added up. It returns the higher of the two in the middle.
func Median[T any, K cmp.Ordered](results []T, key func(T) K) T {
	return MedianRound(results, key, func(_, high T) T { return high })
}

// MedianOf is Median for plain numbers.
func MedianOf[T cmp.Ordered](values []T) T { return Median(values, func(v T) T { return v }) }
