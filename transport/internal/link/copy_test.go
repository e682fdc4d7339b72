package link

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/transport/wire"
)

// mayCopy skips the test if the kernel does not let a process read even its own memory by
// process_vm_readv.
func mayCopy(t *testing.T) {
	t.Helper()
	a, b := make([]byte, 1), make([]byte, 1)
	if _, err := unix.ProcessVMReadv(os.Getpid(), []unix.Iovec{{Base: &a[0], Len: 1}}, []unix.RemoteIovec{{Base: uintptr(address(b).Addr), Len: 1}}, 0); err != nil {
		t.Skip("process_vm_readv:", err)
	}
}

// The socket carries no payload between processes of one host, unless the kernel refuses.
func TestPayloadIsCopiedFromMemory(t *testing.T) {
	mayCopy(t)
	for _, tt := range []struct {
		network string
		refused bool
		direct  bool
	}{{"unix", false, true}, {"unix", true, false}, {"tcp", false, false}} {
		a, tr := newArena(t), newTransport(t, func(c *Config) { c.Streams = 1 })
		l, addr := listen(t, tt.network)
		serve(t, tr, l, pullPush(t, a))
		c := dial(t, tr, addr)
		if tt.refused {
			for i := range c.links {
				if l := c.links[i].Load(); l != nil {
					l.process.Store(&process{pid: 1 << 30}) // nobody has this number
				}
			}
		}
		const n, calls = 1 << 20, 10
		src, dst := mustGet(t, a, n), mustGet(t, a, n)
		for i := range calls {
			src.Bytes()[n-1] = byte(i)
			if r, err := c.Call(t.Context(), wire.OpTest, nil, src, dst); err != nil || r.Pushed != n || !bytes.Equal(src.Bytes(), dst.Bytes()) {
				t.Fatalf("%+v: %+v, %v", tt, r, err)
			}
		}
		if sent := tr.Stats().BytesOut; sent < calls*n != tt.direct {
			t.Errorf("%+v: %d bytes sent", tt, sent)
		}
		src.Release()
		dst.Release()
	}
}

// Memory that is no longer lent, or that belongs to another process, does not count as payload.
func TestWithoutItsLeaseMemoryIsNotPayload(t *testing.T) {
	mayCopy(t)
	nonce, id := rfs.NewUUID(), wire.NewRequestID(3, 4)
	a := newArena(t) // memory that stays where it is, as a stack does not
	src, held := mustGet(t, a, 7), mustGet(t, a, len(mark{}))
	defer src.Release()
	defer held.Release()
	hold := func(id wire.RequestID) { s := newMark(nonce, id); copy(held.Bytes(), s[:]) }
	copy(src.Bytes(), "payload")
	hold(id)
	r := &request{s: &session{nonce: nonce}, id: id, lent: wire.Lent{Src: address(src.Bytes()), Dst: address(held.Bytes())}}
	l := &link{t: newTransport(t)}
	pin, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		t.Skip("pidfd_open:", err)
	}
	defer unix.Close(pin)
	l.process.Store(&process{os.Getpid(), pin})
	p := &pull{dst: make([]byte, 4), off: 3}
	if !r.copyIn(l, p) || !bytes.Equal(p.dst, []byte("load")) {
		t.Fatalf("copied %q", p.dst)
	}
	hold(id + 1) // the client has gone on
	if r.copyIn(l, p) {
		t.Error("memory that is not lent was taken for payload")
	}
}

// The client was to copy the payload of a reply, but its link broke. It sends the request again over
// a link without copies, and so never sends TAKEN.
func TestAnswerGoesOnByALinkThatTakesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTransport(t)
		var links [2]*link
		for i := range links {
			near, _ := pipeEnd(t)
			links[i] = tr.newLink(near, nil, nil)
			links[i].server = new(server)
		}
		r := newRequest(&session{t: tr})
		r.begin(links[0], &wire.FrameHeader{}, &wire.ReqHeader{Attempt: 1, DstLen: longPayload}, nil, wire.Lent{Takes: true})
		done := make(chan error, 1)
		go func() { done <- r.Reply(wire.StatusOK, nil, heapBuf(make([]byte, longPayload)), longPayload) }()
		synctest.Wait()
		r.written(&r.respFrame, nil)
		r.resent(links[1], 2, wire.Lent{})
		r.sendReply(queueOnly)
		r.written(&r.respFrame, nil)
		r.detach(links[0])
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// A process never reads the memory of a peer that has ended: another may have its number.
func TestProcessIsPinned(t *testing.T) {
	mayCopy(t)
	child := exec.Command("/bin/true")
	if err := child.Start(); err != nil {
		t.Skip(err)
	}
	pin, err := unix.PidfdOpen(child.Process.Pid, 0)
	if err != nil {
		t.Skip("pidfd_open:", err)
	}
	defer unix.Close(pin)
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}
	a, b := make([]byte, 1), []byte{7}
	local, remote := []unix.Iovec{{Base: &a[0], Len: 1}}, []unix.RemoteIovec{{Base: uintptr(address(b).Addr), Len: 1}}
	again := &process{os.Getpid(), pin} // as if the number had gone to this process
	if _, err := again.read(local, remote); err == nil {
		t.Error("the memory of another process was taken for the peer's")
	}
}
