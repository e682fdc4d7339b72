package link

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/transport/wire"
)

// When two processes of the same user run on the same host, long payloads bypass their Unix socket. The receiver
// copies the payload straight from the sender's memory, once, with process_vm_readv(2).
//
//	client                                              server
//	REQ, with the addresses of src and its mark  ---->
//	                            src, then mark   <----  Pull: one system call
//	                                             <----  RESP, with the addresses of the payload and its mark
//	the payload, then its mark
//	TAKEN                                        ---->  Reply returns
//
// A mark names one request of one connection. The sender keeps it in memory for as long as
// the payload is lent, and clears it before the payload's memory is used for something
// else. The receiver reads the mark after the payload. So the right mark proves that this
// was the right process, and that the payload was still there.
//
// The payload goes through the socket instead if the mark is wrong, if the processes belong to different users
// (process.go), or if the kernel has once refused a copy on this link.

// A mark is a connection's nonce and a request's id.
type mark [24]byte

func newMark(nonce rfs.UUID, id wire.RequestID) (s mark) {
	copy(s[:], nonce[:])
	binary.LittleEndian.PutUint64(s[16:], uint64(id))
	return s
}

// address returns the address at which another process can read b.
func address(b []byte) wire.Remote {
	return wire.Remote{Addr: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b))))}
}

// A copier holds the system call's arguments, so that copying does not allocate. It serves one copy at a time.
type copier struct {
	local  [2]unix.Iovec
	remote [2]unix.RemoteIovec
	mark   mark
}

// copy fills dst from address src in the peer's memory, and then reads the mark at address markAt. It reports whether
// the copy worked and the mark equals want.
func (c *copier) copy(l *link, src, markAt uint64, want mark, dst []byte) bool {
	peer := l.process.Load()
	if peer == nil || markAt == 0 {
		return false
	}
	c.local = [2]unix.Iovec{{Base: unsafe.SliceData(dst)}, {Base: &c.mark[0]}}
	c.local[0].SetLen(len(dst))
	c.local[1].SetLen(len(c.mark))
	c.remote = [2]unix.RemoteIovec{{Base: uintptr(src), Len: len(dst)}, {Base: uintptr(markAt), Len: len(c.mark)}}
	n, err := peer.read(c.local[:], c.remote[:])
	c.local[0].Base = nil
	if err != nil {
		l.process.Store(nil)
		l.t.cfg.Log.Debug("transport: cannot copy from the peer's memory, payload goes through the socket", "peer", l.peer, "process", peer.pid, "err", err)
	}
	if err != nil || n != len(dst)+len(c.mark) || c.mark != want {
		return false
	}
	l.t.stats.bytesIn.Add(int64(len(dst)))
	return true
}

// copyIn fills p from the client's memory. It reports false if that did not work.
func (r *request) copyIn(l *link, p *pull) bool {
	r.mu.Lock()
	lent := r.lent
	r.mu.Unlock()
	return p.copier.copy(l, lent.Src.Addr+uint64(p.off), lent.Dst.Addr, newMark(r.s.nonce, r.id), p.dst)
}

// offerCopy lays out a reply whose payload the client copies from this process. r.mu is held.
func (r *request) offerCopy() {
	r.copying, r.mark = true, newMark(r.s.nonce, r.id)
	lent := wire.Lent{Src: address(r.push), Dst: address(r.mark[:])}
	lent.Src.Key = uint32(len(r.push))
	f := &r.respFrame
	f.hdr.Flags = wire.FlagTake
	f.payload = f.small[:wire.LentSize]
	lent.Put(f.payload)
}

// copyPayload copies the payload of a reply from the server's memory.
func (k *call) copyPayload(l *link, h *wire.FrameHeader, crc uint32, dst []byte) error {
	var lent wire.Lent
	b, err := l.rd.message(wire.LentSize)
	if err = cmp.Or(err, checkCRC(h, wire.CRC(crc, b))); err == nil {
		err = lent.Parse(b)
	}
	n := int(lent.Src.Key)
	if err == nil && n > len(dst) {
		err = fmt.Errorf("%w: a reply of %d bytes for a buffer of %d", wire.ErrFrame, n, len(dst))
	}
	if err != nil {
		k.endReply(0, 0, err)
		return err
	}
	f := l.newControl(wire.TypeTaken, h.ID, 0)
	ok := l.copier.copy(l, lent.Src.Addr, lent.Dst.Addr, newMark(k.c.nonce, h.ID), dst[:n])
	if !ok {
		err, f.hdr.Status = errHangup, wire.StatusUnavailable
	}
	l.send(f, queueOnly)
	k.endReply(h.Status, n, err) // with an error the call waits for the server to send the payload
	return nil
}

// copied handles a TAKEN frame. If the client could not copy the reply's payload, the reply is sent again with the
// payload included.
func (r *request) copied(id wire.RequestID, l *link, st wire.Status) {
	r.mu.Lock()
	if r.id != id || r.replyLink != l || !r.copying {
		r.mu.Unlock()
		return
	}
	r.endCopy()
	if r.arrived = st == wire.StatusOK; !r.arrived {
		r.lent.Takes, r.replyLink = false, nil
	}
	r.mu.Unlock()
	r.sendReply(queueOnly)
}

// stopCopy ends a copy whose client will not send TAKEN any more.
func (r *request) stopCopy() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.endCopy()
}

// endCopy notes that the client no longer copies the payload. r.mu is held.
func (r *request) endCopy() {
	r.copying = false
	pause.Signal(r.wake)
}
