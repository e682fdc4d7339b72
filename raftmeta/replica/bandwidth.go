package replica

import (
	"slices"
	"sync"
	"time"

	"rfs"
)

// A division divides the bandwidth limit of one job or user among its sessions, by max-min fairness. Each session
// reports the bytes that it has moved, and gets its part, in bytes per second, with the answer.
//
// A session that uses most of its part counts as hungry: it would use more if it could. The hungry sessions share
// equally what the others leave. A session that is not hungry gets some headroom, so that a rising demand shows in its
// next report: an equal part of the whole, or twice what it has used. The sum of all parts can therefore exceed the
// limit until the next reports.
//
// For example, of 100 MB/s a session that uses 10 MB/s leaves 45 MB/s to each of two hungry ones, and may itself use 33.
type division struct {
	total float64 // bytes per second

	mu       sync.Mutex
	users    map[rfs.SessionID]*demand
	expected int       // how many sessions the job or user is expected to have; 0: not estimated yet
	level    float64   // the part of a hungry session
	at       time.Time // when level was computed
}

type demand struct {
	part, used float64   // bytes per second
	active     time.Time // when the session last reported bytes
	hungry     time.Time // until when it counts as hungry
}

const (
	// divideEvery is how often a session that moves bytes reports them, and gets a new part.
	divideEvery = 500 * time.Millisecond
	// A session that uses the fraction hungryAt of its part may want more.
	hungryAt = 0.7
	// largestCall is how many bytes a program may move at once, and pay for afterwards. Write-back may owe more.
	largestCall = 4 << 20
)

// report notes the bytes that a session has moved within some time. It returns whether the session is active.
func (s *division) report(id rfs.SessionID, bytes int64, within time.Duration, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	d := s.users[id]
	if bytes <= 0 {
		return d != nil && d.isActive(now)
	}
	if s.users == nil {
		s.users = map[rfs.SessionID]*demand{}
	}
	if d == nil {
		d = new(demand)
		s.users[id] = d
	}
	begins := !d.isActive(now) // then the session may have used only the end of the time
	d.used, d.active = float64(bytes)/max(within, time.Millisecond).Seconds(), now
	if begins || d.used >= hungryAt*d.part {
		// With a small part, a hungry session reports nothing until it has paid for its last call.
		if d.part == 0 { // it has moved most of these before it knew the limit
			bytes = min(bytes, largestCall)
		}
		owes := max(float64(min(bytes, largestCall)), float64(bytes)-d.part*within.Seconds())
		pays := owes / max(d.part, s.equalPart())
		d.hungry = now.Add(2*divideEvery + time.Duration(min(pays, time.Minute.Seconds())*float64(time.Second)))
	}
	return true
}

func (d *demand) isActive(now time.Time) bool {
	return now.Before(d.hungry) || now.Sub(d.active) < 3*divideEvery
}

// equalPart also counts the sessions that have been idle for a while, since a job's nodes write checkpoints together.
func (s *division) equalPart() float64 { return s.total / float64(max(len(s.users), s.expected, 1)) }

// partOf returns the bytes per second that a session may use. It calls expect once for the number of sessions.
func (s *division) partOf(id rfs.SessionID, now time.Time, expect func() int) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.expected == 0 {
		s.expected = max(expect(), 1)
	}
	if now.Sub(s.at) >= divideEvery/5 {
		s.level, s.at = s.fill(now), now
	}
	part := s.equalPart()
	if d := s.users[id]; d != nil {
		if now.Before(d.hungry) {
			part = s.level
		} else if d.isActive(now) {
			part = min(max(part, 2*d.used), s.level)
		}
		d.part = part
	}
	return int64(min(max(part, 1), 1<<62))
}

// fill returns the highest part at which the demands add up to no more than the total.
func (s *division) fill(now time.Time) float64 {
	var wants []float64
	for id, d := range s.users {
		switch {
		case now.Before(d.hungry):
			wants = append(wants, s.total)
		case d.isActive(now):
			wants = append(wants, d.used)
		case now.Sub(d.active) > idleTime:
			delete(s.users, id)
		}
	}
	slices.Sort(wants)
	left := s.total
	for len(wants) > 1 && wants[0] < left/float64(len(wants)) {
		left, wants = left-wants[0], wants[1:]
	}
	return left / float64(max(len(wants), 1))
}
