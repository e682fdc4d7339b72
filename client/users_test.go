package client_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/internal/base/fair"
	"rfs/node"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// One user's requests are stuck in the queues of the targets, and have used up the client's send window and memory.
// Another user of that client still writes and reads. All payload names its user, also that of background work.
func TestTwoUsersOfOneClient(t *testing.T) { synctest.Test(t, testTwoUsersOfOneClient) }

func testTwoUsersOfOneClient(t *testing.T) {
	storm, quiet := fair.With(t.Context(), fair.Key{User: 1}), fair.With(t.Context(), fair.Key{User: 2})
	var stuck atomic.Bool
	served := make(chan struct{})
	queue := func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
		if user := fair.Of(ctx).User; user == 0 && (op == wire.OpRead || op == wire.OpPrepare) {
			t.Errorf("a %v names no user", op)
		} else if user == 1 && stuck.Load() {
			<-served
		}
		return send(ctx, op, hdr, src, dst)
	}
	d := startCluster(t, node.DevOptions{Unit: 1 << 20, Cell: 128 << 10})
	fs := newClientWith(t, d, client.Config{Transport: &tap{call: queue}, StreamMemory: -1})
	do := func(_ int, err error) {
		if t.Helper(); err != nil {
			t.Error(err)
		}
	}
	input, stripe := createFile(t, fs, "/input"), make([]byte, 4<<20)
	do(input.WriteAt(storm, stripe, 0))
	mustSync(t, input)
	stuck.Store(true)
	var ranks sync.WaitGroup
	defer ranks.Wait()
	defer close(served)
	for i := range 10 {
		f := createFile(t, fs, fmt.Sprint("/output", i))
		ranks.Go(func() { do(f.WriteAt(storm, stripe, 0)) })
		ranks.Go(func() { do(input.ReadAt(storm, make([]byte, 1<<20), int64(i%4)<<20)) })
	}
	time.Sleep(time.Second)
	quiet, cancel := context.WithTimeout(quiet, time.Second)
	defer cancel()
	note := createFile(t, fs, "/note")
	for off := range int64(2) { // a Full version, and a Partial one
		do(note.WriteAt(quiet, pattern(1, 4096), off))
		do(0, note.Sync(quiet))
		do(note.ReadAt(quiet, make([]byte, 4096), 0))
	}
}
