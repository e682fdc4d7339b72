package verbstest

import (
	"bytes"
	"errors"
	"testing"

	"rfs/verbs"
)

const sharedSize = 16 << 10 // of a receive: several packets

// star is a server with a queue pair for each of two clients, and one shared receive queue.
type star struct {
	*end
	srq     *verbs.SRQ
	qps     [2]*verbs.QP
	clients [2]*end
}

// newStar skips the test if the provider has no shared receive queues.
func newStar(t *testing.T, e Env, o options) *star {
	t.Helper()
	s := &star{end: open(t, e, 1, options{})}
	must(t, s.qp.Close())
	var err error
	if s.srq, err = s.pd.CreateSRQ(s.cq, recvWRs); errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	}
	must(t, err)
	t.Cleanup(func() { must(t, s.srq.Close()) })
	for i := range s.clients {
		s.qp, err = s.pd.CreateQP(verbs.QPConfig{Send: s.cq, Recv: s.cq, SendWR: 8, SRQ: s.srq})
		must(t, err)
		s.qps[i] = s.qp
		t.Cleanup(func() { must(t, s.qps[i].Close()) })
		s.clients[i] = open(t, e, 0, o)
		pattern(s.clients[i].mem[:sharedSize], i)
		connect(t, s.clients[i], s.end, o)
	}
	return s
}

// share posts n receives, whose ids are their places in memory.
func (s *star) share(n int) {
	s.t.Helper()
	for i := range n {
		sge := []verbs.SGE{s.mr.SGE(i*sharedSize, sharedSize)}
		_, err := s.srq.PostRecv([]verbs.RecvWR{{ID: uint64(i), NumSGE: 1}}, sge)
		must(s.t, err)
	}
}

func (s *star) send(client, n int) {
	c := s.clients[client]
	c.post(verbs.SendWR{Opcode: verbs.OpSendImm, Flags: verbs.Signaled}, c.mr.SGE(0, n))
}

// arrived checks the next message, and returns its sender and its length.
func (s *star) arrived() (client, n int) {
	s.t.Helper()
	w := s.next()
	must(s.t, verbs.Err(&w))
	if w.QPNum == s.qps[1].Num() {
		client = 1
	}
	got := s.mem[w.ID*sharedSize:][:w.ByteLen]
	if w.QPNum != s.qps[client].Num() || !bytes.Equal(got, s.clients[client].mem[:len(got)]) {
		s.t.Fatalf("completion %+v does not have the message of its queue pair", w)
	}
	s.clients[client].ok(0, verbs.WCSend)
	return client, len(got)
}

// Messages of two peers arrive whole, and those of each peer in order.
func testShared(t *testing.T, e Env) {
	s := newStar(t, e, options{})
	s.share(recvWRs)
	for i := range recvWRs {
		s.send(i%2, sharedSize-i/2)
	}
	var count [2]int
	for range recvWRs {
		client, n := s.arrived()
		if n != sharedSize-count[client] {
			t.Fatalf("message %d of client %d has %d bytes", count[client], client, n)
		}
		count[client]++
	}
	s.quiet()
}

// With AwaitReceives a message waits for longer than the retries of another sender last.
func testSharedEmpty(t *testing.T, e Env) {
	timers := verbs.Timers{Timeout: 19, RetryCount: 7, MinRNRTimer: 12, RNRRetry: 1}
	s, hasty := newStar(t, e, options{timers: timers, await: true}), newStar(t, e, options{})
	s.send(0, 100)
	hasty.send(0, 100)
	hasty.clients[0].failed(0, verbs.StatusRNRRetryExc)
	s.clients[0].quiet()
	s.share(1)
	s.arrived()
}

// A queue pair that ends flushes none of the shared receives.
func testSharedOutlives(t *testing.T, e Env) {
	s := newStar(t, e, options{})
	s.share(3)
	s.send(0, 100)
	s.arrived()
	must(t, s.qps[0].Fail())
	s.send(1, 100)
	s.arrived()
	must(t, s.qps[0].Close())
	s.send(1, 100)
	s.arrived()
	s.quiet()
}

func testSharedLimits(t *testing.T, e Env) {
	s := newStar(t, e, options{})
	for _, depth := range []int{0, s.dev.Attr().MaxSRQWR + 1, s.cq.Depth()} {
		if _, err := s.pd.CreateSRQ(s.cq, depth); err == nil {
			t.Fatalf("a shared queue of %d receives was made", depth)
		}
	}
	wr, sge := []verbs.RecvWR{{NumSGE: 1}, {NumSGE: 1}}, []verbs.SGE{s.mr.SGE(0, 8)}
	if n, err := s.qps[0].PostRecv(wr[:1], sge); n != 0 || err == nil {
		t.Errorf("a receive for one of the queue pairs: %d, %v", n, err)
	}
	if n, err := s.srq.PostRecv(wr, sge); n != 1 || err == nil {
		t.Errorf("two receives with memory for one: %d, %v", n, err)
	}
	inUse := s.srq.Close()
	must(t, errors.Join(s.qps[0].Close(), s.qps[1].Close()))
	for i, err := range []error{inUse, s.cq.Close(), s.mr.Close(), s.pd.Close()} {
		if !errors.Is(err, verbs.ErrBusy) {
			t.Errorf("object %d was closed too early: %v", i, err)
		}
	}
	must(t, s.srq.Close())
	if _, err := s.srq.PostRecv(wr[:1], sge); !errors.Is(err, verbs.ErrClosed) {
		t.Errorf("a receive for a closed queue: %v", err)
	}
}
