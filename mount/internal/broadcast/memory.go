package broadcast

import (
	"errors"
	"log/slog"

	"rfs/transport"
	"rfs/transport/arena"
)

// Network is a node.Network.
type Network interface {
	Isolate() (isolated, error)
}

type isolated = interface {
	Private(label string) (transport.Transport, *arena.Arena, error)
	Close() error
}

// memory limits the buffer space of one user's broadcasts, in bytes per direction.
const memory = 32 << 20

// A userNetwork carries the broadcasts of one user. Peers can access all of its memory by RDMA, so it shares no memory
// with the mount's buffers or with another user's broadcasts.
type userNetwork struct {
	isolated
	in, out *arena.Budget
	members int // guarded by Swarms.mu
}

// join takes a reference to a user's network, creating it if necessary. It returns the network and its transport for
// label. mu is held.
func (s *Swarms) join(uid uint32, label string) (*userNetwork, transport.Transport, error) {
	n := s.users[uid]
	if n == nil {
		ofUser, err := s.net.Isolate()
		if err != nil {
			return nil, nil, err
		}
		n = &userNetwork{isolated: ofUser}
	}
	t, mem, err := n.Private(label)
	if err != nil {
		if n.members == 0 {
			err = errors.Join(err, n.Close())
		}
		return nil, nil, err
	}
	if n.members++; n.members == 1 {
		size := min(max(mem.Stats().Limit/8, transport.MaxPayload), memory)
		n.in, n.out, s.users[uid] = mem.Budget(size), mem.Budget(size), n
	}
	return n, t, nil
}

// leave drops the reference that join took, when a member has ended. The user's last member closes the network.
func (s *Swarms) leave(uid uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.users[uid]
	if n.members--; n.members > 0 {
		return
	}
	delete(s.users, uid)
	s.wg.Go(func() {
		if err := n.Close(); err != nil {
			slog.Error("could not free the memory of a user's broadcasts", "uid", uid, "err", err)
		}
	})
}
