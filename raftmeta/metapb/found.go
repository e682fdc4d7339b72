package metapb

import "iter"

// Paths returns what a page of a scan has found, each with its whole path.
func (r *SubtreeReply) Paths() iter.Seq2[string, *Found] {
	return func(yield func(string, *Found) bool) {
		var path string
		for _, f := range r.GetFound() {
			if path = path[:min(int(f.GetShared()), len(path))] + string(f.GetPath()); !yield(path, f) {
				return
			}
		}
	}
}
