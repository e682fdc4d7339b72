package simnet

import "time"

// A link is a host's faulty connection to the network.
type link struct {
	in, out int // bytes a second for each stream; 0: no limit
	longest int // 0: no limit
}

// Throttle limits the bytes a second that each stream carries to a host, and from it. 0 lifts a limit.
func (n *Network) Throttle(host string, in, out int) { n.setLink(host, &link{in: in, out: out}) }

// Narrow makes a stream to or from a host stall at its first write of more than longest bytes, as a wrong MTU does.
// 0 lifts the limit.
func (n *Network) Narrow(host string, longest int) { n.setLink(host, &link{longest: longest}) }

// ThrottlePath limits the bytes a second that each stream carries from one host to another. 0 lifts the limit.
func (n *Network) ThrottlePath(from, to string, rate int) { n.setLink(from+">"+to, &link{out: rate}) }

func (n *Network) setLink(host string, l *link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[host] = l
}

// passLinks delays the stream's newest chunk by the faults of its two ends. The network's mu is held.
func (s *stream) passLinks(size int) {
	if l := s.n.links[s.from.Name]; l != nil {
		s.last = s.last.Add(l.delay(size, l.out))
	}
	if l := s.n.links[s.to.Name]; l != nil {
		s.last = s.last.Add(l.delay(size, l.in))
	}
	if len(s.n.links) == 0 {
		return
	}
	if l := s.n.links[s.from.Name+">"+s.to.Name]; l != nil {
		s.last = s.last.Add(l.delay(size, l.out))
	}
}

func (l *link) delay(size, rate int) time.Duration {
	switch {
	case l.longest > 0 && size > l.longest:
		return 24 * time.Hour
	case rate > 0:
		return time.Duration(size) * time.Second / time.Duration(rate)
	}
	return 0
}
