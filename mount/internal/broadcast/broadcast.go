// Package broadcast runs a mount's side of broadcasts. It manages their ports, keys and leases, builds the list of
// files, and provides access to the disk cache.
//
//	Open     listens on a new port, and returns the member's address: IP:PORT/NONCE
//	Start    runs a member.Member there
//	Add      gives the leader's list the target of a symbolic link, or ends that list
//	Status   keeps it alive. It ends when its caller is killed, or has not asked for some time
//	End      closes the port
//
// A user's processes carry the addresses from node to node, and are not trusted. The key of a link is derived from the
// cluster key, the job, the user and the address that is dialled. So only mounts take part, for that user and job. An
// impostor who listens at an address cannot relay a link to another mount: no other port has that key, and the nonce
// is not known before the mount holds the port. Bytes and hashes never pass through a user's process.
package broadcast

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/swarm"
	"rfs/internal/tree/permit"
	"rfs/internal/tree/recorder"
	"rfs/mount/internal/broadcast/member"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

const (
	// lease is how long a broadcast stays alive after its user's last request.
	lease = 10 * time.Second
	// mostOfUser and mostOfMount limit the concurrent broadcasts per user and per mount.
	mostOfUser, mostOfMount = 8, 64
)

// Swarms manages the broadcasts of one mount. Its methods may be called from any goroutine.
type Swarms struct {
	cache cache
	net   Network
	wg    sync.WaitGroup

	mu    sync.Mutex
	all   map[string]*part        // by address; nil after Close
	users map[uint32]*userNetwork // only users with a running member
}

// A part is this mount's state for one broadcast.
type part struct {
	job      string
	uid      uint32
	listener net.Listener
	lease    *time.Timer
	ctx      context.Context
	end      context.CancelFunc
	member   *member.Member // nil before Start
	more     *additions     // nil unless this mount is the leader and the user adds files
}

// New returns the Swarms for a mount that has a disk cache.
func New(files *resume.FS, meta recorder.Meta, store *diskcache.Store, net Network) *Swarms {
	return &Swarms{cache: cache{store, files, meta}, net: net, all: map[string]*part{}, users: map[uint32]*userNetwork{}}
}

// Open begins the mount's part in a broadcast of a user's job, and returns its address.
func (s *Swarms) Open(uid uint32, job string) (string, error) {
	if err := s.cache.problem(); err != nil {
		return "", err
	}
	if !s.cache.files.Map().Has(withDiskCache) {
		return "", errors.New("the cache needs version 3 of the cluster")
	}
	ip := ownAddress(s.cache.files.Map())
	s.mu.Lock()
	defer s.mu.Unlock()
	ofUser := 0
	for _, p := range s.all {
		if p.uid == uid {
			ofUser++
		}
	}
	if s.all == nil || ofUser >= mostOfUser || len(s.all) >= mostOfMount {
		return "", errors.New("the mount takes part in too many broadcasts: wait for the end of one")
	}
	l, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		return "", err
	}
	p, addr := &part{job: job, uid: uid, listener: l}, l.Addr().String()+"/"+rand.Text()
	p.ctx, p.end = context.WithCancel(context.Background())
	p.lease, s.all[addr] = time.AfterFunc(lease, func() { s.End(uid, addr) }), p
	return addr, nil
}

// ownAddress returns the address from which this node reaches the servers. Other nodes are assumed to reach it at the
// same address.
func ownAddress(m *placement.Map) string {
	for _, n := range m.Nodes {
		if !strings.HasPrefix(n.Addr.Network, "tcp") {
			continue
		}
		if c, err := net.Dial("udp", n.Addr.Address); err == nil { // dialling UDP sends no packet
			ip := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
			if _ = c.Close(); !ip.IsLoopback() { // on a server, its own name may resolve to loopback
				return ip.String()
			}
		}
	}
	return "127.0.0.1"
}

var errEnded = errors.New("the mount has ended its part in the broadcast")

// find returns a user's part, and extends its lease. mu is held.
func (s *Swarms) find(uid uint32, addr string) (*part, error) {
	p := s.all[addr]
	if p == nil || p.uid != uid {
		return nil, errEnded
	}
	p.lease.Reset(lease)
	return p, nil
}

// label returns the string from which the key for connections to addr is derived.
func (p *part) label(addr string) string {
	return fmt.Sprintf("broadcast %q %d %s", p.job, p.uid, addr)
}

// Start runs the member at addr. If that member is the leader, it broadcasts the files at and below top that the
// caller may read. If adds is set, it also waits for further files from Add.
func (s *Swarms) Start(caller *permit.Caller, addr string, role swarm.Role, top attr.Attr, adds bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, err := s.find(caller.UID, addr)
	if err != nil {
		return err
	} else if p.member != nil || role.Spent < 0 {
		return rfs.ErrInvalid
	}
	n, t, err := s.join(p.uid, p.label(addr))
	if err != nil {
		return err
	}
	size := s.cache.Status().Size
	cfg := member.Config{Role: role, Cache: s.cache, In: n.in, Out: n.out, Capacity: size - size/10} // the cache evicts in large steps
	cfg.Dial = func(ctx context.Context, to string) (transport.Conn, error) { return n.dial(ctx, p, to) }
	if role.Tracker == addr {
		if adds {
			p.more = &additions{make(chan addition), make(chan struct{})}
		}
		cfg.List = func(ctx context.Context, plan *member.Plan) error {
			return (&lister{s.cache.files, caller, plan, cfg.Capacity, map[rfs.InodeID]bool{}}).list(ctx, &top, p.more)
		}
	}
	p.member = member.New(cfg)
	s.wg.Go(func() {
		defer s.leave(p.uid)
		var serving sync.WaitGroup
		defer serving.Wait()
		serving.Go(func() { _ = t.Serve(p.ctx, p.listener, p.member) }) // if this fails, the peers report this node
		p.member.Run(p.ctx)
	})
	return nil
}

func (n *userNetwork) dial(ctx context.Context, p *part, addr string) (transport.Conn, error) {
	port, _, _ := strings.Cut(addr, "/")
	if _, err := netip.ParseAddrPort(port); err != nil { // a host name could resolve differently on each node
		return nil, fmt.Errorf("%w: %w", transport.ErrRefused, err)
	}
	t, _, err := n.Private(p.label(addr))
	if err != nil {
		return nil, err
	}
	return t.Dial(ctx, transport.Addr{Network: "tcp", Address: port})
}

// Add adds the files at and below top that the caller may read. It waits until the leader has listed the earlier ones.
// A nil top ends the list.
func (s *Swarms) Add(ctx context.Context, caller *permit.Caller, addr string, top *attr.Attr) error {
	s.mu.Lock()
	p, err := s.find(caller.UID, addr)
	if err == nil && p.more == nil {
		err = rfs.ErrInvalid
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	select {
	case p.more.next <- addition{caller, top}:
	case <-p.more.ended: // the status says why
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Status returns the status of the member at addr, after a short wait. If ctx ends meanwhile, the mount leaves the
// broadcast.
func (s *Swarms) Status(ctx context.Context, uid uint32, addr string) (swarm.Status, error) {
	s.mu.Lock()
	p, err := s.find(uid, addr)
	var m *member.Member
	if err == nil {
		m = p.member
	}
	s.mu.Unlock()
	if m == nil {
		return swarm.Status{}, err
	}
	status := m.Status(ctx)
	if ctx.Err() != nil {
		s.End(uid, addr)
	}
	return status, nil
}

// End leaves the broadcast at addr, if there is one.
func (s *Swarms) End(uid uint32, addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p, err := s.find(uid, addr); err == nil {
		p.close()
		delete(s.all, addr)
	}
}

func (p *part) close() {
	p.lease.Stop()
	p.end()
	_ = p.listener.Close() // Serve may have closed it
}

// Close ends all broadcasts, and waits until they use neither files nor memory.
func (s *Swarms) Close() {
	s.mu.Lock()
	for _, p := range s.all {
		p.close()
	}
	s.all = nil
	s.mu.Unlock()
	s.wg.Wait()
}

// Busy reports whether the mount takes part in a broadcast. The receiver may be nil.
func (s *Swarms) Busy() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all) > 0
}
