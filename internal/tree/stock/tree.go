package stock

import "rfs/internal/tree/merkle"

// A Tree computes the hash of a file from sequential writes. The zero value represents an empty file.
type Tree struct {
	leaves []merkle.Sum
	rest   []byte // the start of an incomplete leaf
}

// Write implements io.Writer, and never fails.
func (t *Tree) Write(p []byte) (int, error) {
	for left := p; len(left) > 0; {
		leaf := left[:min(len(left), merkle.LeafSize-len(t.rest))]
		if left = left[len(leaf):]; len(leaf) < merkle.LeafSize {
			t.rest = append(t.rest, leaf...)
			leaf = t.rest
		}
		if len(leaf) == merkle.LeafSize {
			t.leaves, t.rest = append(t.leaves, merkle.Leaf(leaf)), t.rest[:0]
		}
	}
	return len(p), nil
}

// Root returns the hash of the bytes so far.
func (t *Tree) Root() merkle.Sum {
	if len(t.rest) == 0 {
		return merkle.Root(t.leaves)
	}
	return merkle.Root(append(t.leaves, merkle.Leaf(t.rest)))
}
