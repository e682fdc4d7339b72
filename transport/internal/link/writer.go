package link

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// A sendMode says how much a sender may write by itself after it has queued its frame.
type sendMode int

const (
	queueOnly  sendMode = iota // nothing; used by readers, which must never write
	tryWrite                   // as much as the socket takes without blocking
	blockWrite                 // everything up to and including its own frame, blocking if necessary
)

// send queues f, or reports false if the link is dead. Even in mode blockWrite f may
// still be in the queue when send returns: then another goroutine is writing.
func (l *link) send(f *frame, mode sendMode) bool {
	if l.qp != nil {
		return l.post(f)
	}
	l.mu.Lock()
	if l.err != nil {
		l.mu.Unlock()
		return false
	}
	f.next = nil
	if l.tail == nil {
		l.head = f
	} else {
		l.tail.next = f
	}
	l.tail = f
	l.queued++
	overrun := l.queued > maxQueued
	mine := !l.writing
	l.writing = true
	l.mu.Unlock()
	if overrun {
		l.fail(errQueue)
	}
	if mine && (overrun || mode == queueOnly || l.raw == nil) {
		l.wakeWriter <- struct{}{}
	} else if mine {
		l.flush(f, mode == blockWrite)
	}
	return true
}

// flush writes queued frames. The caller must have set l.writing, which flush clears when the queue is empty. It hands
// the rest to the writer goroutine once the frame own is written, or when the socket is full and block is false.
func (l *link) flush(own *frame, block bool) {
	ownOut := false
	for {
		if l.batch == nil && !l.nextBatch(ownOut) {
			return
		}
		if !l.writeBatch(block) {
			l.wakeWriter <- struct{}{}
			return
		}
		err := l.werr
		if err != nil {
			l.writeFailed(err)
		}
		f := l.batch
		l.batch, l.werr = nil, nil
		for f != nil {
			if f == own {
				ownOut, own = true, nil
			}
			f = l.notifyOwner(f, err)
		}
	}
}

// nextBatch moves frames from the queue to the batch. It returns false if the queue is empty or the link is dead. If
// handOn is set, it passes the queue to the writer goroutine instead, and also returns false.
func (l *link) nextBatch(handOn bool) bool {
	l.mu.Lock()
	if l.head == nil || l.err != nil {
		l.writing = false
		l.idle.Broadcast()
		l.mu.Unlock()
		return false
	}
	if handOn {
		l.mu.Unlock()
		l.wakeWriter <- struct{}{}
		return false
	}
	l.batch = l.head
	last, iovs, bytes := l.head, 0, 0
	for f := l.head; f != nil && iovs+2 <= batchIOVs && bytes < batchBytes; f = f.next {
		iovs, bytes, last = iovs+2, bytes+len(f.msg)+len(f.payload), f
		l.queued--
	}
	l.head = last.next
	if l.head == nil {
		l.tail = nil
	}
	last.next = nil
	l.mu.Unlock()
	l.layOut()
	return true
}

// layOut fills in the headers of the batch and lists its memory for writev.
func (l *link) layOut() {
	l.iovs, l.next = l.iovArray[:0], 0
	frames, bytes := int64(0), int64(0)
	for f := l.batch; f != nil; f = f.next {
		f.stamp(f.payload, nil)
		l.addIOV(f.msg)
		if len(f.payload) > 0 {
			l.addIOV(f.payload)
		}
		frames++
		bytes += int64(len(f.msg) + len(f.payload))
	}
	l.t.stats.framesOut.Add(frames)
	l.t.stats.bytesOut.Add(bytes)
}

func (l *link) addIOV(b []byte) {
	v := unix.Iovec{Base: unsafe.SliceData(b)}
	v.SetLen(len(b))
	l.iovs = append(l.iovs, v)
}

// writeBatch reports whether the batch is done: all is written, or werr is set.
func (l *link) writeBatch(block bool) bool {
	if l.raw == nil {
		for i := range l.iovs {
			if _, err := l.nc.Write(unsafe.Slice(l.iovs[i].Base, l.iovs[i].Len)); err != nil {
				l.werr = err
				break
			}
		}
		return true
	}
	l.blocking = block
	if err := l.raw.Write(l.rawFn); err != nil && l.werr == nil {
		l.werr = err
	}
	return l.werr != nil || l.next == len(l.iovs)
}

// writev writes until the socket is full. In blocking mode it then returns false, so that the runtime calls it again
// when the socket is writable.
func (l *link) writev(fd uintptr) bool {
	for l.next < len(l.iovs) {
		n, _, errno := unix.Syscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&l.iovs[l.next])), uintptr(len(l.iovs)-l.next))
		switch errno {
		case 0:
			l.advance(uint64(n))
		case unix.EINTR:
		case unix.EAGAIN:
			return !l.blocking
		default:
			l.werr = errno
			return true
		}
	}
	return true
}

// advance removes n written bytes from the front of l.iovs.
func (l *link) advance(n uint64) {
	for n > 0 {
		v := &l.iovs[l.next]
		if n < v.Len {
			v.Base = (*byte)(unsafe.Add(unsafe.Pointer(v.Base), n))
			v.SetLen(int(v.Len - n))
			return
		}
		n -= v.Len
		*v = unix.Iovec{}
		l.next++
	}
}
