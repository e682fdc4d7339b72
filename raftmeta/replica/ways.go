package replica

import (
	"slices"
	"sync/atomic"

	"rfs/raftmeta/metapb"
)

// wayNames lists the access paths by which clients read and write: the values of attr.Way.Name. A reported count with
// an empty or unknown name is added to "fuse".
var wayNames = [...]string{"fuse", "ring", "copy", "s3"}

// ways counts the bytes that all clients have read and written, for each access path in wayNames.
type ways [len(wayNames)]struct{ read, written atomic.Uint64 }

func (ws *ways) add(report []*metapb.OpCount) {
	for _, x := range report {
		switch w := &ws[max(slices.Index(wayNames[:], x.GetWay()), 0)]; x.GetOp() {
		case "read":
			w.read.Add(x.GetBytes())
		case "write":
			w.written.Add(x.GetBytes())
		}
	}
}

func (ws *ways) sums() (all []*metapb.Way) {
	for i, name := range wayNames {
		all = append(all, &metapb.Way{Name: name, Read: ws[i].read.Load(), Written: ws[i].written.Load()})
	}
	return all
}
