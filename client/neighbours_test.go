package client_test

import (
	"bytes"
	"context"
	"fmt"
	"path"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// countedReads counts READs.
type countedReads struct {
	n atomic.Int64
}

func (r *countedReads) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	if op == wire.OpRead {
		r.n.Add(1)
	}
	return send(ctx, op, hdr, src, dst)
}

// Most files of a pack come with a few requests if a program reads one after the other. A program that reads one here
// and there asks for no more than that.
func TestNeighboursComeAlong(t *testing.T) { synctest.Test(t, testNeighboursComeAlong) }

func testNeighboursComeAlong(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	var names []string // of the files in one pack, which has what was closed within a moment
	for i := 0; len(names) < 12; i++ {
		packs := map[rfs.InodeID][]string{}
		for name := range makeFiles(t, a, fmt.Sprint("neighbours", i), 100, func(int) int { return 500 }) {
			at, err := b.Walk(t.Context(), name)
			if err != nil {
				t.Fatal(err)
			}
			if id := at.Place.Pack; id != 0 {
				if packs[id] = append(packs[id], name); len(packs[id]) > len(names) {
					names = packs[id]
				}
			}
		}
	}
	for _, x := range []struct{ files, most int }{{2, 4}, {len(names), len(names) / 2 * 2}} { // a file may lie in two shards
		reads := &countedReads{}
		fs := newClientWith(t, d, client.Config{Transport: &tap{call: reads.call}})
		for _, name := range names[:x.files] {
			f := openPath(t, fs, name, client.OpenRead)
			i, _ := strconv.Atoi(path.Base(name))
			p := make([]byte, 500)
			if _, err := f.ReadAt(t.Context(), p, 0); err != nil || !bytes.Equal(p, pattern(uint64(i), 500)) {
				t.Errorf("%s: %v, or other bytes", name, err)
			}
		}
		if n := int(reads.n.Load()); n > x.most {
			t.Errorf("%d READs for %d files", n, x.files)
		}
	}
}
