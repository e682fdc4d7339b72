// Package remote owns a client's connection to the metadata service: the replicas and which of them leads, the
// sequence numbers of commands, the lease of the session, and the newest cluster map. It knows no names and no files.
//
//	Command, Query --> Do --> the replica that led last --"does not lead"--> the one that it names
//	                              | no answer
//	                              v
//	                          the next replica; a pause after each round
//
// A command is retried with the same (nonce, sequence) until it is answered, so it takes effect only once.
package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// Config is what a Service needs. session.Config documents the fields.
type Config struct {
	Replicas  []transport.Addr
	Transport transport.Transport
	Arena     metapb.Arena
	Log       *slog.Logger
	Timeout   time.Duration

	// The rest is for a further Raft group.
	Group uint32
	// First is the service of the first group, whose nonce, lease, key and map this one shares. It may be nil.
	First *Service
	// Join is called before each request of a session, and may fail it. It may be nil.
	Join func(context.Context, rfs.SessionID) error
	// Table returns the table of groups. It is called now and then while no replica answers.
	Table func(context.Context) (*grouppb.Table, error)
}

// A Service is the metadata service as one client sees it. Its methods may be called from any goroutine.
type Service struct {
	cfg   Config
	nonce uint64
	first *Service // Config.First, or this one

	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup

	seqs      metapb.Sequence
	maps      mapCache
	followers followers
	shares    shares
	debts     debts
	recalls   recalls
	lease     atomic.Pointer[lease] // nil: no session is open
	lockWaits chan struct{}         // semaphore for MaxLockWaits
	truncated atomic.Pointer[func(clock uint64)]

	mu    sync.Mutex
	peers []*Peer
	lead  int // the peer to ask first
	// lookedUp is when Config.Table was last called, and removed what it said.
	lookedUp time.Time
	removed  bool
}

// lease says until when a session is known to be alive, by the monotonic clock. A lease value is immutable.
type lease struct {
	session rfs.SessionID
	until   time.Time
	changed chan struct{} // closed when the lease is replaced
}

// ErrNoSession refuses a call that needs a session.
var ErrNoSession = fmt.Errorf("metadata: no session is open: %w", rfs.ErrSessionLost)

// New returns a Service. It dials a replica when a call needs it.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, nonce: random.Uint64() | 1, lockWaits: make(chan struct{}, MaxLockWaits)}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.first = cmp.Or(cfg.First, s)
	s.nonce = s.first.nonce
	for _, a := range cfg.Replicas {
		s.peers = append(s.peers, &Peer{Addr: a})
	}
	s.removed = len(s.peers) == 0
	s.seqs.Init()
	s.shares.gate.SetCapacity(maxRequests, quietRequests)
	s.maps.one, s.maps.near = make(chan struct{}, 1), random.Uint64()
	return s
}

// Close ends the calls under way, waits for the functions started by Service.Go, and closes the connections.
func (s *Service) Close() {
	s.stop()
	s.wg.Wait()
	for _, p := range s.Peers() {
		p.Close()
	}
}

// Context returns a context that ends with Close.
func (s *Service) Context() context.Context { return s.ctx }

// Go runs f in the background. Close waits for it.
func (s *Service) Go(f func()) { s.wg.Go(f) }

// Nonce returns the number by which the service knows this client.
func (s *Service) Nonce() uint64 { return s.nonce }

// BeginLease makes id the open session.
func (s *Service) BeginLease(id rfs.SessionID, until time.Time) {
	if l := s.lease.Swap(&lease{id, until, make(chan struct{})}); l != nil {
		close(l.changed)
	}
}

// RenewLease extends a session's lease, unless the session has ended. Only one goroutine may renew a session.
func (s *Service) RenewLease(id rfs.SessionID, until time.Time) {
	if l := s.lease.Load(); l != nil && l.session == id && s.lease.CompareAndSwap(l, &lease{id, until, make(chan struct{})}) {
		close(l.changed)
	}
}

// EndLease notes that a session has ended. A later session stays open.
func (s *Service) EndLease(id rfs.SessionID) {
	s = s.first
	for l := s.lease.Load(); l != nil && l.session == id; l = s.lease.Load() {
		if s.lease.CompareAndSwap(l, nil) {
			close(l.changed)
		}
	}
}

// Session returns the open session, or 0.
func (s *Service) Session() rfs.SessionID {
	if l := s.first.lease.Load(); l != nil {
		return l.session
	}
	return 0
}

// LeaseUntil returns until when the session is known to be alive; zero without a session.
func (s *Service) LeaseUntil() time.Time {
	if l := s.first.lease.Load(); l != nil {
		return l.until
	}
	return time.Time{}
}

// LeaseChanged returns a channel that is closed when the lease is renewed or ends; nil without a session.
func (s *Service) LeaseChanged() <-chan struct{} {
	if l := s.first.lease.Load(); l != nil {
		return l.changed
	}
	return nil
}

// LeaseHolds reports whether the session is known to be alive. All its grants are valid only then.
func (s *Service) LeaseHolds() bool { return time.Now().Before(s.LeaseUntil()) }

// Sequence returns the next sequence number. The service keeps the answers to this and all later commands until the
// caller calls end.
func (s *Service) Sequence() (seq uint64, end func()) {
	seq = s.seqs.Begin()
	return seq, func() { s.seqs.End(seq) }
}

// Command sends cmd and returns its answer. The service applies it only once, even if it is resent.
func (s *Service) Command(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	seq := s.seqs.Begin()
	defer s.seqs.End(seq)
	return s.CommandAs(ctx, seq, cmd)
}

// CommandAs is like Command, but uses a sequence number that the caller has obtained and must release (see Sequence).
func (s *Service) CommandAs(ctx context.Context, seq uint64, cmd *metapb.Command) (*metapb.Response, error) {
	cmd.Nonce, cmd.Seq, cmd.Ack = s.nonce, seq, s.seqs.Ack()
	return s.sendCommand(ctx, cmd)
}

// LastCommandOf sends cmd in the name of a client that has exited, with a number above all of its own.
func (s *Service) LastCommandOf(ctx context.Context, nonce uint64, cmd *metapb.Command) error {
	cmd.Nonce, cmd.Seq = nonce, 1<<62
	_, err := s.sendCommand(ctx, cmd)
	return err
}

func (s *Service) sendCommand(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	if cmd.Time == 0 {
		cmd.Time = time.Now().UnixNano()
	}
	rep := new(metapb.Response)
	if err := s.join(ctx, cmd.GetSession()); err != nil {
		return rep, err
	}
	req := &metapb.Request{Kind: &metapb.Request_Command{Command: cmd}, Version: uint32(placement.Newest), Heard: s.heard()}
	err := s.Do(ctx, wire.OpMeta, req, rep, 0)
	s.noteTruncated(rep)
	return rep, err
}

// OnTruncated sets attr.Events.Truncated for all groups. f may be nil.
func (s *Service) OnTruncated(f func(clock uint64)) { s.first.truncated.Store(&f) }

func (s *Service) noteTruncated(rep *metapb.Response) {
	if f := s.first.truncated.Load(); f != nil && *f != nil && rep.GetTruncated() != 0 {
		(*f)(rep.GetTruncated())
	}
}

// Retry is like Command, but keeps trying until it gets an answer or ctx ends.
func (s *Service) Retry(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	seq := s.seqs.Begin()
	defer s.seqs.End(seq)
	return s.RetryAs(ctx, seq, cmd)
}

// RetryAs is like Retry, but uses a sequence number that the caller has obtained and must release (see Sequence).
func (s *Service) RetryAs(ctx context.Context, seq uint64, cmd *metapb.Command) (*metapb.Response, error) {
	for {
		rep, err := s.CommandAs(ctx, seq, cmd)
		if err == nil || IsAnswer(err) || ctx.Err() != nil {
			return rep, err
		}
		pause.For(ctx, LastPause)
	}
}

// IsAnswer reports whether err is a replica's answer: the command was refused, and did nothing.
func IsAnswer(err error) bool {
	var answer *transport.StatusError
	return errors.As(err, &answer)
}

// CommandOrCancel is like Command, for a command in a session. If the caller gives up before the answer, the client
// cancels the command in the background. After the cancellation, the command either has taken effect or never will,
// and any file that it opened is closed again. settled is called after the answer or the cancellation.
func (s *Service) CommandOrCancel(ctx context.Context, cmd *metapb.Command, settled func(answered bool)) (*metapb.Response, error) {
	seq := s.seqs.Begin()
	rep, err := s.CommandAs(ctx, seq, cmd)
	if err == nil || IsAnswer(err) {
		s.seqs.End(seq)
		settled(true)
		return rep, err
	}
	undo := &metapb.Settle{WaitSeq: seq, Cancel: true, Open: cmd.GetOpen().GetMode() | cmd.GetCreate().GetOpen()}
	if attr.RenameFlags(cmd.GetRename().GetFlags())&attr.RenameHold != 0 {
		undo.Open = uint32(attr.OpenRead)
	}
	later := fair.With(s.ctx, fair.Of(ctx))
	s.wg.Go(func() {
		_, _ = s.Retry(later, &metapb.Command{Session: cmd.GetSession(), Op: &metapb.Command_Settle{Settle: undo}})
		s.seqs.End(seq)
		settled(false)
	})
	return rep, err
}

// Query sends a query. An answer of up to replyBytes needs no second request.
func (s *Service) Query(ctx context.Context, q *metapb.Query, replyBytes int) (*metapb.Response, error) {
	if q.Session == 0 {
		q.Session = uint32(s.Session())
	}
	if q.Session == 0 && (q.GetUseRange() != nil || q.GetEventDone() != nil) {
		// Without a session, the service would refuse this query from a client key.
		return nil, ErrNoSession
	}
	if err := s.join(ctx, q.GetSession()); err != nil {
		return nil, err
	}
	q.Nonce = s.nonce
	req := &metapb.Request{Kind: &metapb.Request_Query{Query: q}, Version: uint32(placement.Newest), Heard: s.heard()}
	if attr.IsPlainRead(q) {
		if rep := s.askFollower(ctx, req, replyBytes); rep != nil {
			s.noteTruncated(rep)
			return rep, metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep)
		}
	}
	rep := new(metapb.Response)
	err := s.Do(ctx, wire.OpMeta, req, rep, replyBytes)
	s.followers.note(rep)
	s.noteTruncated(rep)
	return rep, err
}
