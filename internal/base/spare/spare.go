// Package spare says how much of a target is kept for repairs, folds and deletions. The store refuses clients' writes
// beyond the rest, and the metadata service leaves the same amount out of what df shows as available.
package spare

// Bytes returns the reserve of a target with that capacity: 2%, but at least 64 MiB and at most an eighth.
func Bytes(capacity int64) int64 { return min(max(capacity/50, 64<<20), capacity/8) }
