package twin

import (
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"rfs/internal/tree/merkle"
)

// compareHash runs rfs hash on a mount, and compares the result with the hash of the twin's tree. The judge does this
// at each snapshot and at the end, which checks that every change in between invalidated the recorded hashes.
func (r *run) compareHash(mount int, twin tree) error {
	if !r.site.hasHashes {
		return nil
	}
	r.watchdog.Reset(patience)
	dir, err := r.dir(mount)
	if err != nil {
		return err
	}
	r.used["hashes"]++
	if out, err := r.site.output(r.site.bin+"/rfs", "hash", dir); err != nil || !strings.HasPrefix(out, twin.hash(".").String()) {
		others, _ := r.site.output(r.site.bin+"/rfs", "diff", dir, r.twinDir())
		return differs("hash", "rfs hash gives %s, %v, and the twin has %v:\n%s", out, err, twin.hash("."), others)
	}
	return nil
}

func (t tree) hash(path string) merkle.Sum {
	switch e := t[path]; e.stat.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		var all []merkle.Entry
		for below, e := range t {
			if below != "." && filepath.Dir(below) == path {
				all = append(all, merkle.Entry{Name: filepath.Base(below), Mode: e.stat.Mode, Sum: t.hash(below)})
			}
		}
		return merkle.Dir(all)
	case unix.S_IFREG:
		var leaves []merkle.Sum
		for off := 0; off < len(e.bytes); off += merkle.LeafSize {
			leaves = append(leaves, merkle.Leaf(e.bytes[off:min(off+merkle.LeafSize, len(e.bytes))]))
		}
		return merkle.Root(leaves)
	default:
		return merkle.Link(e.bytes)
	}
}
