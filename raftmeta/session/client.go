package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/pause"
	"rfs/internal/random"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// Config is what a Client needs.
type Config struct {
	// Replicas are where the metadata service is. One that answers is enough: it names the leader.
	Replicas []transport.Addr
	// Cluster, if set, is the only cluster that may answer.
	Cluster   rfs.UUID
	Transport transport.Transport
	// Arena lends memory for long messages and answers.
	Arena  metapb.Arena
	Logger *slog.Logger // default: none
	// Timeout ends a call that no replica answers, with rfs.ErrUnavailable (a
	// "soft" mount). 0, the default: only the call's context does ("hard").
	Timeout time.Duration
	// SyncNames has each change of names reach the service before the call returns, rather than soon after.
	SyncNames bool
	// Names is how many names of delegated directories the client keeps. Each takes some 400 bytes. 0 means 131 072.
	Names int
}

func (c *Config) validate() error {
	var errs []error
	if len(c.Replicas) == 0 {
		errs = append(errs, errors.New("no address of a metadata replica: name at least one"))
	}
	if c.Transport == nil {
		errs = append(errs, errors.New("no transport"))
	}
	if c.Arena == nil {
		errs = append(errs, errors.New("no arena"))
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("a timeout of %v: want 0 (wait for ever) or more", c.Timeout))
	}
	if c.Names < 0 {
		errs = append(errs, fmt.Errorf("%d names: want 0 (the default) or more", c.Names))
	}
	if len(errs) > 0 {
		return fmt.Errorf("metadata client: %w", errors.Join(errs...))
	}
	return nil
}

const (
	// The client gives an attempt up after firstAttempt, and sends the request again, maybe to another replica. Each
	// next attempt may take twice as long, up to lastAttempt. A leader that must wait for something says so
	// (Response.Pending) within half of firstAttempt.
	firstAttempt = 2 * time.Second
	lastAttempt  = 16 * time.Second
	leastAttempt = 200 * time.Millisecond // for callers with little time
	// Pauses between attempts when all replicas failed.
	firstPause = 10 * time.Millisecond
	lastPause  = 500 * time.Millisecond
)

// A Client speaks with the metadata service. It finds the leader, follows it
// through elections, and sends a command again under its first (nonce, seq)
// until it is answered, so that each is applied once. Its methods may be called
// from any goroutine.
//
// Errors wrap those of package rfs. When no replica leads, a call blocks until
// its context ends (or Config.Timeout), and then returns rfs.ErrUnavailable
// with what each replica said, besides the context's error.
type Client struct {
	cfg   Config
	log   *slog.Logger
	nonce uint64

	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu    sync.Mutex
	peers []*peer
	lead  int // the peer to ask first

	seqs    metapb.Sequence
	maps    mapCache
	sess    *session // nil: none
	names   localNames
	home    homeLocks
	backlog backlog
	counted counted

	lockWaits chan struct{} // has an element for each wait for a lock that is at the service
}

// peer is a replica as a client sees it.
type peer struct {
	addr transport.Addr
	line transport.Line
}

// NewClient returns a client of the metadata service. It does not wait for it.
func NewClient(cfg Config) (*Client, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	c := &Client{lockWaits: make(chan struct{}, maxLockWaits), cfg: cfg, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)), nonce: random.Uint64() | 1}
	c.ctx, c.stop = context.WithCancel(context.Background())
	for _, a := range cfg.Replicas {
		c.peers = append(c.peers, &peer{addr: a})
	}
	c.seqs.Init()
	c.maps.init()
	c.backlog.init()
	c.names.begin(0, cfg.Names)
	c.home.begin()
	return c, nil
}

// Close ends the session, if there is one, and the connections. Calls under way fail.
func (c *Client) Close(ctx context.Context) error {
	err := c.CloseSession(ctx)
	c.stop()
	c.wg.Wait()
	c.mu.Lock()
	peers := c.peers
	c.mu.Unlock()
	// Not under mu: a connection says goodbye with the session's number, which takes it.
	for _, p := range peers {
		p.line.Close()
	}
	return err
}

// command has cmd applied once and returns its answer.
func (c *Client) command(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	seq := c.seqs.Begin()
	defer c.seqs.End(seq)
	return c.commandAs(ctx, seq, cmd)
}

// commandAs is command under a sequence number that the caller ends.
func (c *Client) commandAs(ctx context.Context, seq uint64, cmd *metapb.Command) (*metapb.Response, error) {
	cmd.Nonce, cmd.Seq, cmd.Ack = c.nonce, seq, c.seqs.Ack()
	if cmd.Time == 0 {
		cmd.Time = time.Now().UnixNano()
	}
	rep := new(metapb.Response)
	req := &metapb.Request{Kind: &metapb.Request_Command{Command: cmd}, Version: uint32(placement.Newest)}
	return rep, c.do(ctx, wire.OpMeta, req, rep, 0)
}

// isAnswer reports whether err is a replica's answer: the command was refused, and did nothing.
func isAnswer(err error) bool {
	var answer *transport.StatusError
	return errors.As(err, &answer)
}

// sessionCommand sends a command in the client's session, after the session's earlier changes of the same inodes. If the
// caller gives up before the answer, the client cancels the command in the background: it has taken effect by then, or
// never will. A file that the command opened is closed again.
func (c *Client) sessionCommand(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	rep, err := c.sessionCommandOnce(ctx, cmd)
	// The session may have removed files of which the service has not heard yet. A Reserve comes after all changes anyway.
	if errors.Is(err, rfs.ErrQuota) && cmd.GetReserve() == nil && c.backlog.flush(ctx) == nil {
		return c.sessionCommandOnce(ctx, cmd)
	}
	return rep, err
}

func (c *Client) sessionCommandOnce(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	end := c.change(cmd)
	if err := c.bindToSession(ctx, cmd); err != nil {
		end()
		return nil, err
	}
	seq := c.seqs.Begin()
	answered := func() {
		c.seqs.End(seq)
		end()
	}
	rep, err := c.commandAs(ctx, seq, cmd)
	if err == nil || isAnswer(err) {
		answered()
		return rep, err
	}
	undo := &metapb.Settle{WaitSeq: seq, Cancel: true, Open: cmd.GetOpen().GetMode() | cmd.GetCreate().GetOpen()}
	if attr.RenameFlags(cmd.GetRename().GetFlags())&attr.RenameHold != 0 {
		undo.Open = uint32(attr.OpenRead)
	}
	c.wg.Go(func() {
		defer answered()
		_, _ = c.retry(c.ctx, &metapb.Command{Session: cmd.GetSession(), Op: &metapb.Command_Settle{Settle: undo}})
		c.maybeMoved(cmd)
	})
	return rep, err
}

// bindToSession gives cmd the session's number, and waits until the service knows the earlier changes that cmd depends
// on.
func (c *Client) bindToSession(ctx context.Context, cmd *metapb.Command) error {
	id := c.Session()
	if id == 0 {
		return fmt.Errorf("metadata: no session is open: %w", rfs.ErrSessionLost)
	}
	cmd.Session = uint32(id)
	if isVisible(cmd) {
		if err := c.backlog.flush(ctx); err != nil || cmd.GetRename() != nil || cmd.GetUnlink().GetDir() {
			return err
		}
	}
	at := attr.Subjects(cmd)
	if len(at[0].Name) > 0 {
		return c.backlog.flush(ctx, rfs.InodeID(at[0].Inode), rfs.InodeID(at[1].Inode), attr.Expected(cmd)[0], anyGroup)
	}
	return c.backlog.flush(ctx, rfs.InodeID(at[0].Inode), rfs.InodeID(at[1].Inode))
}

// isVisible reports whether a command tells other clients that a program has come this far. It must not survive the client's death unless all
// earlier changes do.
func isVisible(cmd *metapb.Command) bool {
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Create, *metapb.Command_Mknod, *metapb.Command_Link, *metapb.Command_Unlink, *metapb.Command_Rename,
		*metapb.Command_Setattr, *metapb.Command_Setxattr, *metapb.Command_Removexattr, *metapb.Command_ReserveAppend:
		return true
	case *metapb.Command_Open: // a file whose writer dies gets a new mtime
		return attr.OpenMode(op.Open.GetMode())&attr.OpenWrite != 0
	case *metapb.Command_Lock:
		return attr.LockType(op.Lock.GetSpec().GetType()) == attr.Unlock
	}
	return false
}

// Precede returns when the service knows the client's earlier changes, so that bytes of a file may follow them to the targets. A file of which
// the service has not heard need not wait: its name follows these changes.
func (c *Client) Precede(ctx context.Context, ino rfs.InodeID) error {
	q := &c.backlog
	q.mu.Lock()
	wait := q.made[ino] == nil && q.told < q.changed
	q.mu.Unlock()
	if !wait {
		return nil
	}
	return q.flush(ctx)
}

// Settle returns when the metadata service has durably stored all changes that this client made to an inode and, for a
// directory, to its names. Other clients see the changes earlier, as soon as they look.
func (c *Client) Settle(ctx context.Context, ino rfs.InodeID) error { return c.backlog.flush(ctx, ino) }

// queryInode sends a query about an inode, after the session's earlier changes of the inode.
func (c *Client) queryInode(ctx context.Context, ino rfs.InodeID, q *metapb.Query) (*metapb.Response, error) {
	var linked rfs.InodeID
	if q.GetLookup() != nil {
		linked = anyGroup
	}
	if err := c.backlog.flush(ctx, ino, linked); err != nil {
		return nil, err
	}
	return c.query(ctx, q, 0)
}

// query sends a query. An answer of up to lend bytes needs no second request.
func (c *Client) query(ctx context.Context, q *metapb.Query, lend int) (*metapb.Response, error) {
	if q.Session == 0 {
		q.Session = uint32(c.Session())
	}
	if q.Session == 0 && (q.GetUseRange() != nil || q.GetEventDone() != nil) { // else a client's key would be refused for it
		return nil, fmt.Errorf("metadata: no session is open: %w", rfs.ErrSessionLost)
	}
	q.Nonce = c.nonce
	rep := new(metapb.Response)
	return rep, c.do(ctx, wire.OpMeta, &metapb.Request{Kind: &metapb.Request_Query{Query: q}, Version: uint32(placement.Newest)}, rep, lend)
}

// do sends req to the leader until it is answered.
//
// Each round asks one replica. A replica that does not lead may name the leader, which is asked next. A replica that
// does not answer, or knows no leader, gives way to the next one. After each time round all replicas there is a pause.
func (c *Client) do(ctx context.Context, op wire.Op, req proto.Message, rep *metapb.Response, lend int) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.ctx, func() { cancel(transport.ErrClosed) })()
	answered := func() {}
	if c.cfg.Timeout > 0 {
		soft := time.AfterFunc(c.cfg.Timeout, func() { cancel(context.DeadlineExceeded) })
		defer soft.Stop()
		answered = func() { soft.Reset(c.cfg.Timeout) }
	}

	said := map[*peer]error{}
	wait, most := firstAttempt, lastAttempt
	if m, ok := req.(*metapb.EventsRequest); ok { // it is answered when there are any
		wait += time.Duration(m.GetWait())
		m.Nonce = c.nonce
	}
	if end, ok := ctx.Deadline(); ok { // a heartbeat has one: the client asks each replica in that time, also when some are dead
		most = min(most, max(time.Until(end)/time.Duration(c.peerCount()), leastAttempt))
		wait = min(wait, most)
	}
	gap, fails := firstPause, 0
	for ctx.Err() == nil {
		endTurn := c.takeTurn(ctx, req)
		p := c.leader()
		attempt, done := context.WithTimeout(ctx, wait)
		st, err := wire.Status(0), errHungUp
		if !c.hungUp(p) {
			st, err = c.ask(attempt, p, op, req, rep, lend)
		}
		late := attempt.Err() != nil
		done()
		endTurn()
		switch {
		case err == nil && rep.GetPending():
			answered()
			fails = 0
			continue
		case err == nil && st == wire.StatusNotLeader:
			said[p] = errors.New(orText(rep.GetDetail(), "does not lead"))
			if c.follow(p, rep.GetLeaderAddr()) && fails < 2*c.peerCount() {
				fails++
				continue
			}
		case err == nil && (st == wire.StatusUnavailable || st == wire.StatusCancelled): // it is stopping, or starting
			said[p] = errors.New(orText(rep.GetDetail(), "unavailable"))
			c.tryNext(p)
		case err == nil:
			return metapb.Error(op, st, rep)
		default:
			if ctx.Err() != nil {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					c.tryNext(p) // else callers with little time would ask a dead replica for ever
				}
				break
			}
			if late {
				wait = min(2*wait, most)
			}
			said[p] = err
			c.tryNext(p)
		}
		if fails++; fails%c.peerCount() == 0 {
			if err := c.refused(op, said); err != nil {
				return err
			}
			pause.For(ctx, gap/2+random.Duration(gap))
			gap = min(2*gap, lastPause)
		}
	}
	return c.unavailable(ctx, op, said)
}

// refused is the error when every replica refuses to speak with this client at
// all: the key or the version is wrong, and waiting does not help.
func (c *Client) refused(op wire.Op, said map[*peer]error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var last error
	for _, p := range c.peers {
		if last = said[p]; !errors.Is(last, transport.ErrRefused) {
			return nil
		}
	}
	return fmt.Errorf("metadata %v: %w", op, last)
}

func orText(s, def string) string {
	if s == "" {
		return def
	}
	return s
}

// unavailable is the error of a call that ended without an answer.
func (c *Client) unavailable(ctx context.Context, op wire.Op, said map[*peer]error) error {
	var b strings.Builder
	c.mu.Lock()
	for _, p := range c.peers {
		what := "did not answer in time"
		if err := said[p]; err != nil {
			what = err.Error()
		}
		fmt.Fprintf(&b, "; replica %v: %s", p.addr, what)
	}
	c.mu.Unlock()
	cause := context.Cause(ctx)
	if errors.Is(cause, context.Canceled) && len(said) == 0 {
		return fmt.Errorf("metadata %v: %w", op, cause) // the caller gave up: nothing is known to be wrong
	}
	return fmt.Errorf("metadata %v: %w: no leader answered%s (%w)", op, rfs.ErrUnavailable, b.String(), cause)
}

// ask sends req to one replica, once.
func (c *Client) ask(ctx context.Context, p *peer, op wire.Op, req proto.Message, rep *metapb.Response, lend int) (wire.Status, error) {
	conn, err := p.line.Conn(ctx, c.cfg.Transport, p.addr)
	if err != nil {
		return 0, err
	}
	return metapb.Exchange(ctx, conn, c.cfg.Arena, op, req, rep, lend)
}

func (c *Client) peerCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.peers)
}

func (c *Client) leader() *peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peers[c.lead]
}

var errHungUp = errors.New("has hung up")

// hungUp reports whether the connection to p is broken, and another replica may lead. If all connections are broken, the cause is here, and a
// request waits until one is mended.
func (c *Client) hungUp(p *peer) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return p.line.Broken() && slices.ContainsFunc(c.peers, func(q *peer) bool { return !q.line.Broken() })
}

// tryNext moves on from p, unless another call has already.
func (c *Client) tryNext(p *peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peers[c.lead] == p {
		c.lead = (c.lead + 1) % len(c.peers)
	}
}

// follow goes to the leader that p named. It reports false if it named none, or itself.
func (c *Client) follow(p *peer, hint *metapb.Addr) bool {
	a := attr.AddrFromPB(hint)
	if a.Address == "" || attr.SameAddr(a, p.addr) {
		c.tryNext(p)
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.peers, func(q *peer) bool { return attr.SameAddr(q.addr, a) })
	if i < 0 { // a replica that joined later
		i = len(c.peers)
		c.peers = append(c.peers, &peer{addr: a})
	}
	c.lead = i
	return true
}
