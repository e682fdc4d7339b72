package dircache

import (
	"github.com/cespare/xxhash/v2"

	"rfs/raftmeta/internal/bloom"
)

// A nameFilter is a Bloom filter of names that a directory has. It needs 10 bits for a name, whereas a cached name
// with its attributes takes about 400 bytes.
type nameFilter struct{ names *bloom.Set }

const (
	// leastFiltered is the smallest capacity of a filter, in names.
	leastFiltered = maxLocalNames
	// maxFiltered limits the capacity of all filters together to 40 MB.
	maxFiltered = 1 << 25
)

// newNameFilter returns an empty filter that is sized for the given number of names.
func newNameFilter(names int64) *nameFilter {
	return &nameFilter{bloom.New(max(leastFiltered, int(names+names/4)))}
}

func (f *nameFilter) add(name string) {
	if f != nil {
		f.names.Add(xxhash.Sum64String(name))
	}
}

func (f *nameFilter) lacks(name string) bool { return f.names.Lacks(xxhash.Sum64String(name)) }

// capacity returns the number of names for which the filter has memory. It is 0 until the first name is added.
func (f *nameFilter) capacity() int {
	if f == nil {
		return 0
	}
	return f.names.Capacity()
}
