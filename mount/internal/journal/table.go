package journal

import (
	"sync"
	"sync/atomic"
	"unsafe"
)

// A Table holds records, which must have no pointers. A record belongs to whoever has added it. A nil Table holds none.
type Table[T any] struct {
	of      *Journal
	entries []entry[T]

	mu   sync.Mutex
	top  *uint64 // the entries from here on were never used
	free []*entry[T]
}

type entry[T any] struct {
	record T
	used   atomic.Bool
	spare  bool // it is on the heap, since the table was full
}

func newTable[T any](j *Journal, memory []byte) *Table[T] {
	const head = 64
	t := &Table[T]{of: j, top: (*uint64)(unsafe.Pointer(&memory[0]))}
	t.entries = unsafe.Slice((*entry[T])(unsafe.Pointer(&memory[head])), uintptr(len(memory)-head)/unsafe.Sizeof(entry[T]{}))
	for i := range *t.top {
		if e := &t.entries[i]; !e.used.Load() {
			t.free = append(t.free, e)
		}
	}
	return t
}

// Add adds a record, and returns where it lies. A record that does not fit voids the journal until it is removed.
func (t *Table[T]) Add(record T) *T {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	var e *entry[T]
	switch n := len(t.free); {
	case n > 0:
		e, t.free = t.free[n-1], t.free[:n-1]
	case *t.top < uint64(len(t.entries)):
		e = &t.entries[*t.top]
		*t.top++
	default:
		e = &entry[T]{spare: true}
		t.of.Head.Voids.Add(1)
	}
	e.record = record
	e.used.Store(true)
	return &e.record
}

// Put overwrites the record at, or adds one if that is nil.
func (t *Table[T]) Put(at *T, record T) *T {
	if at == nil {
		return t.Add(record)
	}
	*at = record
	return at
}

// Remove removes a record, unless it is nil.
func (t *Table[T]) Remove(record *T) {
	if record == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	e := (*entry[T])(unsafe.Pointer(record))
	if e.used.Store(false); e.spare {
		t.of.Head.Voids.Add(-1)
	} else {
		t.free = append(t.free, e)
	}
}

// All returns the records, for a successor.
func (t *Table[T]) All() (all []*T) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range *t.top {
		if e := &t.entries[i]; e.used.Load() {
			all = append(all, &e.record)
		}
	}
	return all
}
