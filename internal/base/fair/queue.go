package fair

import (
	"container/heap"
	"maps"
)

// A Queue orders items by start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996) on two levels: users, and the
// jobs of each user. The items of one key keep their order.
//
// Each user has a tag, which grows by the cost of each of its items that is served. The user with the lowest tag is
// next. A user who was idle starts at the tag that was served last. So it goes first, but has saved nothing up.
//
// The zero value is ready. A Queue is not safe for concurrent use, and allocates only for keys that are new to it.
type Queue[T any] struct {
	root   class[T]
	urgent class[T]
	length int
}

// An Item is a place in a Queue. Its owner may use it again once it has left the queue.
type Item[T any] struct {
	Key   Key
	Cost  int64 // in any unit; less than 1 counts as 1
	Value T

	job        *class[T] // nil while the item is in no queue
	prev, next *Item[T]
}

// A class is the root, a user or a job.
type class[T any] struct {
	parent *class[T]
	tag    int64 // may wrap around, so only differences count
	rank   int64 // orders classes with equal tags
	index  int   // in parent.busy, while the class has items

	// The root and users have children.
	children map[uint32]*class[T]
	busy     byTag[T] // the children that have items
	now      int64    // the tag of the child that was served last
	events   int64    // the source of ranks
	sweepAt  int      // the number of children at which idle ones are dropped

	// Jobs have items.
	first, last *Item[T]
}

// Len returns the number of items.
func (q *Queue[T]) Len() int { return q.length }

// Push adds an item that is in no queue.
func (q *Queue[T]) Push(x *Item[T]) {
	job := &q.urgent
	if x.Key != Urgent {
		job = q.root.wake(x.Key.User).wake(x.Key.Job)
	}
	x.job, x.prev, x.next = job, job.last, nil
	if job.last == nil {
		job.first = x
	} else {
		job.last.next = x
	}
	job.last = x
	q.length++
}

// Peek returns the item that Pop would return.
func (q *Queue[T]) Peek() *Item[T] {
	if q.urgent.first != nil || q.length == 0 {
		return q.urgent.first
	}
	return q.root.busy[0].busy[0].first
}

// Pop removes the next item, and charges its cost to its user and job. It returns nil if the queue is empty.
func (q *Queue[T]) Pop() *Item[T] {
	x := q.Peek()
	if x != nil {
		q.Take(x)
	}
	return x
}

// First is Peek among the items that accept returns true for. Unless the next item is one of them, it may visit all.
func (q *Queue[T]) First(accept func(*Item[T]) bool) *Item[T] {
	if x := q.Peek(); x == nil || accept(x) {
		return x
	}
	if x := q.urgent.find(accept); x != nil {
		return x
	}
	return q.root.find(accept)
}

func (c *class[T]) find(accept func(*Item[T]) bool) (found *Item[T]) {
	for x := c.first; x != nil; x = x.next {
		if accept(x) {
			return x
		}
	}
	best := 0
	for i, child := range c.busy {
		if found != nil && !c.busy.Less(i, best) {
			continue
		}
		if x := child.find(accept); x != nil {
			found, best = x, i
		}
	}
	return found
}

// Take removes an item that First has returned, and charges its cost as Pop does. A user whom First has skipped gets no
// extra turns for that later.
func (q *Queue[T]) Take(x *Item[T]) {
	for c := x.job; c.parent != nil; c = c.parent {
		p := c.parent
		p.events++
		p.now += max(c.tag-p.now, 0)
		c.tag, c.rank = p.now+max(x.Cost, 1), p.events
		heap.Fix(&p.busy, c.index)
	}
	q.Remove(x)
}

// Remove takes an item out without charging it. It reports false if the item was not in the queue.
func (q *Queue[T]) Remove(x *Item[T]) bool {
	job := x.job
	if job == nil {
		return false
	}
	if x.prev == nil {
		job.first = x.next
	} else {
		x.prev.next = x.next
	}
	if x.next == nil {
		job.last = x.prev
	} else {
		x.next.prev = x.prev
	}
	x.job, x.prev, x.next = nil, nil, nil
	for c := job; c.parent != nil && c.isIdle(); c = c.parent {
		heap.Remove(&c.parent.busy, c.index)
	}
	q.length--
	return true
}

func (c *class[T]) isIdle() bool { return c.first == nil && len(c.busy) == 0 }

// wake returns a child that is about to get an item, and puts it among the busy ones.
func (c *class[T]) wake(id uint32) *class[T] {
	child := c.children[id]
	if child == nil {
		child = c.add(id)
	}
	if child.isIdle() {
		if child.tag-c.now <= 0 { // it goes before the classes that have been busy, and after earlier newcomers
			c.events++
			child.tag, child.rank = c.now, c.events-1<<62
		}
		heap.Push(&c.busy, child)
	}
	return child
}

// keptIdle is how many idle children a class may always keep. Dropping one forgets its tag, so the cost of its last
// item no longer delays it.
const keptIdle = 64

func (c *class[T]) add(id uint32) *class[T] {
	if c.children == nil {
		c.children = map[uint32]*class[T]{}
	}
	if len(c.children) >= c.sweepAt {
		maps.DeleteFunc(c.children, func(_ uint32, child *class[T]) bool { return child.isIdle() })
		c.sweepAt = 2*len(c.children) + keptIdle
	}
	child := &class[T]{parent: c, tag: c.now}
	c.children[id] = child
	return child
}

// byTag implements heap.Interface.
type byTag[T any] []*class[T]

func (h *byTag[T]) Len() int { return len(*h) }

func (h *byTag[T]) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return a.tag-b.tag < 0 || a.tag == b.tag && a.rank < b.rank
}

func (h *byTag[T]) Swap(i, j int) {
	s := *h
	s[i], s[j] = s[j], s[i]
	s[i].index, s[j].index = i, j
}

func (h *byTag[T]) Push(x any) {
	c := x.(*class[T])
	c.index, *h = len(*h), append(*h, c)
}

func (h *byTag[T]) Pop() any {
	s, n := *h, len(*h)-1
	c := s[n]
	s[n], *h = nil, s[:n]
	return c
}
