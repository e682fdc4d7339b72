package controlserver

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/handover"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
)

// mkdir(2) has no room for a flag. So a thread that wants a spread directory says so first, and then calls mkdir. The
// kernel checks that call like any other, and its caches stay right.

// A wish is the mkdir that a thread has announced.
type wish struct {
	tid  uint32
	dir  rfs.InodeID
	name string
	at   time.Time
}

const (
	// wishLife is how long a wish waits for a thread that may have been killed.
	wishLife = time.Minute
	// maxWishes bounds the wishes of all users.
	maxWishes = 1024
)

// wishes has at most one wish for each thread. The zero value is ready.
type wishes struct {
	any atomic.Bool // all is not empty
	mu  sync.Mutex
	all []wish
}

// spreadNext notes that the caller's next mkdir in the subject is spread.
func (c *call) spreadNext(args control.SpreadArgs) (none struct{}, _ error) {
	if len(args.Name) > rfs.MaxName {
		return none, rfs.ErrInvalid
	}
	if err := c.may(&c.subject, permit.Search); err != nil {
		return none, err
	}
	w := &c.wishes
	w.mu.Lock()
	defer w.mu.Unlock()
	defer func() { w.any.Store(len(w.all) > 0) }()
	w.all = slices.DeleteFunc(w.all, func(x wish) bool { return x.tid == c.tid || time.Since(x.at) > wishLife })
	if len(args.Name) == 0 {
		return none, nil
	}
	if len(w.all) >= maxWishes {
		return none, rfs.ErrWouldBlock
	}
	w.all = append(w.all, wish{c.tid, c.subject.Inode, string(args.Name), time.Now()})
	return none, nil
}

// BirthOf returns what the thread tid has asked for a directory that it now makes.
func (s *Server) BirthOf(tid uint32, dir rfs.InodeID, name string) attr.Birth {
	w := &s.wishes
	if !w.any.Load() {
		return attr.Birth{}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = slices.DeleteFunc(w.all, func(x wish) bool { return time.Since(x.at) > wishLife })
	w.any.Store(len(w.all) > 0)
	return attr.Birth{Spread: slices.ContainsFunc(w.all, func(x wish) bool { return x.tid == tid && x.dir == dir && x.name == name })}
}

// Export describes the wishes for a successor of the mount. The server remembers nothing else.
func (s *Server) Export() (all []handover.Wish) {
	s.wishes.mu.Lock()
	defer s.wishes.mu.Unlock()
	for _, x := range s.wishes.all {
		all = append(all, handover.Wish{Thread: x.tid, Dir: x.dir, Name: x.name})
	}
	return all
}

// Import is the inverse of Export. Call it before the first request.
func (s *Server) Import(all []handover.Wish) {
	for _, x := range all {
		s.wishes.all = append(s.wishes.all, wish{x.Thread, x.Dir, x.Name, time.Now()})
	}
	s.wishes.any.Store(len(all) > 0)
}
