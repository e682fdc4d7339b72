package member

import (
	"rfs"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/swarm"
)

const (
	// bundleLeaves is how many whole pieces fit into a bundle. Their total size is the largest payload of a call, and
	// one stripe of ec:4+2.
	bundleLeaves = 4
	// bundlePieces limits the number of pieces in a bundle, so that its table fits into a header.
	bundlePieces = 128
)

// A Part says where the bytes of a piece are in the cluster.
type Part struct {
	Inode rfs.InodeID
	Off   int64
	Size  int
}

// A Plan lists the pieces of all files in a broadcast, grouped into bundles.
type Plan struct {
	swarm.Summary
	piece  int // the size of a whole piece
	parts  []Part
	starts []int // index in parts at which each bundle starts
	free   int   // bytes of room left in the last bundle
}

// Add adds a regular file. The file starts a new bundle unless all of it fits into the last one.
func (p *Plan) Add(ino rfs.InodeID, size int64) {
	if p.Files, p.Bytes = p.Files+1, p.Bytes+size; size > int64(p.free) {
		p.free = 0
	}
	for off := int64(0); off < size; off += int64(p.piece) {
		n := int(min(size-off, int64(p.piece)))
		if n > p.free || len(p.parts)-p.starts[len(p.starts)-1] == bundlePieces {
			p.starts, p.free = append(p.starts, len(p.parts)), bundleLeaves*p.piece
		}
		p.parts, p.free, p.Cost = append(p.parts, Part{ino, off, n}), p.free-n, p.Cost+diskcache.Cost(n)
	}
}

// bundle returns the parts of a bundle, and their total size.
func (p *Plan) bundle(i int) (parts []Part, size int64) {
	if parts = p.parts[p.starts[i]:]; i+1 < len(p.starts) {
		parts = parts[:p.starts[i+1]-p.starts[i]]
	}
	for _, part := range parts {
		size += int64(part.Size)
	}
	return parts, size
}
