package mount

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

func testFS(log *bytes.Buffer) *fileSystem {
	return newFileSystem(context.Background(), Config{Options: DefaultOptions(true), Log: slog.New(slog.NewTextHandler(log, nil))})
}

// stopped starts a process that is stopped: a signal to it stays pending until it goes on.
func stopped(t *testing.T) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("cat")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { in.Close(); _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return cmd
}

func TestInterruptEndsACallOnlyWhenItsCallerDies(t *testing.T) {
	fs := testFS(new(bytes.Buffer))
	caller := stopped(t)
	signal := make(chan struct{})
	c := fs.begin("read", signal, &fuse.InHeader{Caller: fuse.Caller{Pid: uint32(caller.Process.Pid)}})
	defer c.end()
	done := c.Done()
	close(signal) // a timer's, say: the caller lives
	select {
	case <-done:
		t.Fatal("a signal that does not kill ended the call")
	case <-time.After(50 * time.Millisecond):
	}
	if err := caller.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = caller.Wait()
	<-done
	if st := c.status(c.Err()); st != fuse.EINTR {
		t.Errorf("status %v", st)
	}
}

// A process in another pid namespace has the number 0: whether it is being killed, nobody can say.
func TestCallersThatCannotBeSeen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := testFS(new(bytes.Buffer))
		start, signal := time.Now(), make(chan struct{})
		read, flush := fs.begin("read", signal, new(fuse.InHeader)), fs.begin("flush", make(chan struct{}), new(fuse.InHeader))
		defer read.end()
		defer flush.end()
		flush.isFlush = true
		flush.Done()
		time.Sleep(time.Second)
		close(signal)
		<-read.Done()
		if took := time.Since(start); took < 5*time.Second || took > 10*time.Second {
			t.Errorf("a read goes on for %v after a signal", took)
		}
		<-flush.Done()
		if took := time.Since(start); took < time.Minute || took > 2*time.Minute {
			t.Errorf("a flush goes on for %v", took)
		}
		// A process that ends closes its files one after the other: it waits once.
		next := fs.begin("flush", make(chan struct{}), new(fuse.InHeader))
		defer next.end()
		next.isFlush, start = true, time.Now()
		<-next.Done()
		if took := time.Since(start); took > time.Second {
			t.Errorf("the next flush goes on for %v", took)
		}
	})
}

// Programs try again for ever after EINTR: when the session is lost they get EIO.
func TestLostSessionIsNoInterrupt(t *testing.T) {
	fs := testFS(new(bytes.Buffer))
	base, lose := context.WithCancelCause(t.Context())
	fs.calls = pause.Widen(base)
	c := fs.begin("write", make(chan struct{}), new(fuse.InHeader))
	defer c.end()
	lose(fmt.Errorf("%w: its lease was not renewed", rfs.ErrSessionLost))
	if st := c.status(c.Err()); st != fuse.EIO {
		t.Errorf("status %v", st)
	}
}

func TestAnySignalEndsAWaitForALock(t *testing.T) {
	fs := testFS(new(bytes.Buffer))
	signal := make(chan struct{})
	c := fs.begin("setlkw", signal, &fuse.InHeader{Caller: fuse.Caller{Pid: 1}})
	c.anySignal = true
	defer c.end()
	close(signal)
	<-c.Done()
	if st := c.status(context.Canceled); st != fuse.EINTR {
		t.Errorf("status %v", st)
	}
}

func TestCallsOfTheClientSeeTheInterrupt(t *testing.T) {
	fs := testFS(new(bytes.Buffer))
	signal := make(chan struct{})
	c := fs.begin("read", signal, &fuse.InHeader{Caller: fuse.Caller{Pid: 1 << 30}}) // nobody has this pid: gone
	defer c.end()
	ctx, cancel := context.WithTimeout(c, time.Hour)
	defer cancel()
	if transport.TraceID(ctx) != c.work.ID || c.work.ID == 0 {
		t.Errorf("trace id %x, want %x", transport.TraceID(ctx), c.work.ID)
	}
	close(signal)
	<-ctx.Done()
}

// When the mount has ended, no program waits for an answer any more, but files are still closed properly.
func TestEndOfTheMountEndsCallsButNotReleases(t *testing.T) {
	fs := testFS(new(bytes.Buffer))
	read := fs.begin("read", make(chan struct{}), &fuse.InHeader{Caller: fuse.Caller{Pid: 1}})
	defer read.end()
	release := fs.begin("release", nil, &fuse.InHeader{})
	defer release.end()
	fs.endCalls()
	<-read.Done()
	if err := release.Err(); err != nil {
		t.Errorf("release: %v", err)
	}
}

func TestFaultsAreLoggedWithTheirTrace(t *testing.T) {
	var log bytes.Buffer
	fs := testFS(&log)
	c := fs.begin("write", nil, &fuse.InHeader{NodeId: 0xabc})
	defer c.end()
	for range 1000 {
		if st := c.status(rfs.ErrUnavailable); st != fuse.EIO {
			t.Fatal(st)
		}
	}
	c.status(rfs.ErrNotFound)
	if n := strings.Count(log.String(), "\n"); n < 1 || n > 20 {
		t.Errorf("%d lines", n)
	}
	for _, want := range []string{"op=write", "inode=abc", "service unavailable", "trace="} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %s: %s", want, log.String())
		}
	}
}

func TestGoneInodesAreStaleHandles(t *testing.T) {
	fs := testFS(new(bytes.Buffer))
	c := fs.begin("open", nil, &fuse.InHeader{})
	defer c.end()
	if st := c.inodeStatus(rfs.ErrNotFound); st != fuse.Status(syscall.ESTALE) {
		t.Error(st)
	}
	if st := c.status(rfs.ErrNotFound); st != fuse.ENOENT {
		t.Error(st)
	}
}

func TestPanicIsEIO(t *testing.T) {
	var log bytes.Buffer
	st := panicked(slog.New(slog.NewTextHandler(&log, nil)))("boom")
	if st != fuse.EIO || !strings.Contains(log.String(), "boom") || !strings.Contains(log.String(), "request_test.go") {
		t.Errorf("%v, %s", st, log.String())
	}
}

func TestRecentIsForOneUseOfOneThread(t *testing.T) { synctest.Test(t, testRecent) }

func testRecent(t *testing.T) {
	var r recent
	a := attr.Attr{Inode: 7, Size: 3}
	put := func() { r.noteLookup(100, 1, "a", &a, r.now()) }
	put()
	if got, ok := r.useAttr(100, 7); !ok || got.Size != 3 {
		t.Error("it is not there")
	}
	if _, ok := r.useAttr(100, 7); ok {
		t.Error("it is there twice")
	}
	put()
	if _, ok := r.useAttr(100, 8); ok {
		t.Error("it is another inode's")
	}
	if _, ok := r.useAttr(100, 7); ok {
		t.Error("it outlived another call of the thread")
	}
	put()
	if _, ok := r.useAttr(100+256, 7); ok {
		t.Error("it is another thread's")
	}
	put()
	r.slots[100].at = time.Now().Add(-time.Second)
	if _, ok := r.useAttr(100, 7); ok {
		t.Error("it is old")
	}
	put()
	r.noteChange(8)
	if _, ok := r.useAttr(100, 7); !ok {
		t.Error("a change of another inode took it away")
	}
	put()
	r.noteChange(7)
	if _, ok := r.useAttr(100, 7); ok {
		t.Error("it outlived a change of the inode")
	}
	asked := r.now()
	r.noteChangeOfAny()
	r.noteLookup(100, 1, "a", &a, asked)
	if _, ok := r.useAttr(100, 7); ok {
		t.Error("it is from before a change that overtook the answer")
	}
	a.Writers = true
	put()
	if _, ok := r.useAttr(100, 7); ok {
		t.Error("others write the file")
	}
}

func TestSeconds(t *testing.T) {
	for _, ns := range []int64{0, 1, -1, 1_500_000_000, -1_500_000_000, -86400e9 + 5} {
		s, rest := seconds(ns)
		if int64(s)*1e9+int64(rest) != ns || rest >= 1e9 {
			t.Errorf("%d ns: %d s, %d ns", ns, int64(s), rest)
		}
	}
}

func TestDisarmed(t *testing.T) {
	for mode, want := range map[uint32]uint32{
		0o100644: 0o644, 0o104755: 0o755, 0o106755: 0o755, 0o102755: 0o755, 0o102745: 0o2745, 0o101777: 0o1777,
	} {
		if got, had := withoutSetID(mode); got != want || had != (mode&0o7777 != want) {
			t.Errorf("%o: %o, %v, want %o", mode, got, had, want)
		}
	}
}

func TestSlowAndFailedCallsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		fs := testFS(&log)
		defer fs.cutOff()
		do := func(op string, took time.Duration, err error) {
			c := fs.begin(op, make(chan struct{}), &fuse.InHeader{NodeId: 5, Caller: fuse.Caller{Owner: fuse.Owner{Uid: 7}, Pid: 8}})
			defer c.end()
			c.anySignal = op == "setlkw"
			time.Sleep(took)
			c.status(err)
		}
		do("read", trace.SlowOp/2, nil)
		do("lookup", 0, rfs.ErrNotFound)
		do("setlkw", time.Hour, nil)
		do("fsync", time.Second, nil)
		do("write", 0, rfs.ErrCorrupt)
		got := fs.slow.Reports(8000)
		if len(got) != 2 || !strings.Contains(log.String(), fmt.Sprintf("trace=%016x", got[0].ID)) ||
			got[1].Took != time.Second || string(got[1].Op) != `{"name":"fsync","inode":5,"uid":7,"pid":8}` {
			t.Errorf("got %+v beside the log %s", got, &log)
		}
	})
}
