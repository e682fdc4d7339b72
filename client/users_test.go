package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/fair"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// One user's requests are stuck in the queues of the targets, and have used up the client's send window and memory.
// Another user of that client still writes and reads. All payload names its user, also that of background work,
// and so does a SYNC, which would else wait behind those of all other clients.
func TestTwoUsersOfOneClient(t *testing.T) { synctest.Test(t, testTwoUsersOfOneClient) }

func testTwoUsersOfOneClient(t *testing.T) {
	storm, quiet := fair.With(t.Context(), fair.Key{User: 1}), fair.With(t.Context(), fair.Key{User: 2})
	var stuck atomic.Bool
	served := make(chan struct{})
	queue := func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
		if user := fair.Of(ctx).User; user == 0 && (op == wire.OpRead || op == wire.OpPrepare || op == wire.OpSync) {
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
	do(0, input.Sync(storm))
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

// A limit slows reads and writes of its user within 2 s, and no others.
func TestABandwidthLimit(t *testing.T) { synctest.Test(t, testABandwidthLimit) }

func testABandwidthLimit(t *testing.T) {
	fs := newClient(t, newCluster(t))
	f, p := createFile(t, fs, "/a"), make([]byte, 1000)
	callsInASecond := func(uid uint32, call func(context.Context, []byte, int64) (int, error)) (n int) {
		ctx := fair.With(t.Context(), fair.Key{User: fair.User(uid)})
		for began := time.Now(); n < 500 && time.Since(began) < time.Second; n++ {
			if _, err := call(ctx, p, 0); err != nil {
				t.Fatal(err)
			}
		}
		return n
	}
	for _, c := range []struct{ rate, want int }{{100_000, 100}, {0, 500}} {
		if _, err := fs.Meta().(*session.Client).LimitUser(t.Context(), 7, nil, new(int64(c.rate))); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		writes, reads, others := callsInASecond(7, f.WriteAt), callsInASecond(7, f.ReadAt), callsInASecond(8, f.WriteAt)
		if min(writes, reads) < c.want-2 || max(writes, reads) > c.want+15 || others != 500 {
			t.Errorf("%+v: %d writes, %d reads, and %d writes of another user", c, writes, reads, others)
		}
	}
}

// namedOnly fails a test if a call that waits for earlier changes names no user.
type namedOnly struct {
	*session.Client
	t *testing.T
}

func (m namedOnly) check(ctx context.Context, what string) context.Context {
	if fair.Of(ctx).User == 0 {
		m.t.Errorf("%s names no user", what)
	}
	return ctx
}

func (m namedOnly) Lock(ctx context.Context, id rfs.InodeID, spec attr.LockSpec, wait bool) error {
	return m.Client.Lock(m.check(ctx, "Lock"), id, spec, wait)
}

func (m namedOnly) Precede(ctx context.Context, id rfs.InodeID) error {
	return m.Client.Precede(m.check(ctx, "Precede"), id)
}

func TestWorkOnASharedFileNamesItsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := newCluster(t), fair.With(t.Context(), fair.Key{User: 1})
		c := metatest.Must[*node.Cluster](t)(d.Connect())
		cfg := client.Config{Meta: namedOnly{c.Meta, t}, Transport: c.Transport, Arena: c.Arena}
		fs := metatest.Must[*client.FS](t)(client.New(t.Context(), cfg))
		t.Cleanup(func() { metatest.OK(t, errors.Join(fs.Close(context.Background()), c.Close())) })
		log := createFile(t, fs, "/log")
		metatest.Must[int](t)(log.WriteAt(ctx, lineOf('a', 0), 0))
		other := metatest.Must[*client.File](t)(newClient(t, d).Open(ctx, log.Inode(), client.OpenWrite))
		for _, f := range []*client.File{other, log} {
			_, _, err := f.Append(ctx, lineOf('a', 1))
			metatest.OK(t, err)
		}
		metatest.Must[attr.Attr](t)(fs.Setattr(ctx, log.Inode(), attr.SetAttr{Size: new(int64(1))}))
	})
}

// stoppedGroup lets the stripes of user 1 wait for earlier names until it is back.
type stoppedGroup struct {
	*session.Client
	back chan struct{}
}

func (m stoppedGroup) Precede(ctx context.Context, id rfs.InodeID) error {
	if fair.Of(ctx).User == 1 {
		<-m.back
	}
	return m.Client.Precede(ctx, id)
}

func TestStripesThatWaitForNamesLeaveMemoryToOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := metatest.Must[*node.Cluster](t)(newCluster(t).Connect())
		meta, p := stoppedGroup{c.Meta, make(chan struct{})}, make([]byte, 1<<20)
		cfg := client.Config{Meta: meta, Transport: c.Transport, Arena: c.Arena, Memory: 16 << 20, StreamMemory: -1}
		fs := metatest.Must[*client.FS](t)(client.New(t.Context(), cfg))
		t.Cleanup(func() { metatest.OK(t, errors.Join(fs.Close(context.Background()), c.Close())) })
		stuck, other := createFile(t, fs, "/stuck"), createFile(t, fs, "/other")
		metatest.Must[int](t)(stuck.WriteAt(t.Context(), p[:1], 0))
		metatest.OK(t, stuck.Sync(t.Context()))
		var writes sync.WaitGroup
		defer writes.Wait()
		defer close(meta.back)
		for i := range int64(8) {
			writes.Go(func() { stuck.WriteAt(fair.With(t.Context(), fair.Key{User: 1}), p, i<<20) })
			synctest.Wait()
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		metatest.Must[int](t)(other.WriteAt(ctx, p, 0))
	})
}
