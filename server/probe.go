package server

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"rfs"
	"rfs/transport"
	"rfs/transport/wire"
)

// A disk probe writes and reads up to probeMiB, or less if that would take longer than probeTime. It must be short,
// because client requests queue behind it, and a disk that exceeds its timeout is taken out of the cluster.
const (
	probeMiB  = 32
	probeTime = time.Second
)

// probe serves rfs-bench: it moves payload without the disk, or measures the disk without the network.
func (s *Server) probe(ctx context.Context, q *request) {
	disk, n := q.c.Flags&wire.FlagDisk != 0, max(q.PayloadLen(), q.CapLen())
	if disk {
		n = transport.MaxPayload
	}
	if n == 0 {
		q.reply(wire.StatusOK, nil)
		return
	}
	buf, err := s.opts.Arena.Get(ctx, n)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	defer buf.Release()
	if disk {
		q.probeDisk(ctx, buf.Bytes())
		return
	}
	if n := q.PayloadLen(); n > 0 {
		if err := q.Pull(ctx, buf, 0, n); err != nil {
			q.fail(wire.StatusCancelled, err)
			return
		}
		q.bytes += n
	}
	clear(buf.Bytes()[:q.CapLen()]) // do not leak the data of earlier requests
	q.push(wire.StatusOK, nil, buf, q.CapLen())
}

func (q *request) probeDisk(ctx context.Context, buf []byte) {
	if !q.t.probing.TryLock() {
		q.fail(wire.StatusUnavailable, errors.New("another probe is under way"))
		return
	}
	defer q.t.probing.Unlock()
	_, _ = rand.NewChaCha8([32]byte{}).Read(buf) // a disk may compress zeros
	mib := 1
	write, read, err := q.t.store.Probe(ctx, buf, mib)
	if fit := int(probeTime / max(write+read, 1)); err == nil && fit > mib {
		mib = min(fit, probeMiB)
		write, read, err = q.t.store.Probe(ctx, buf, mib)
	}
	switch {
	case ctx.Err() != nil:
		q.fail(wire.StatusCancelled, ctx.Err())
	case errors.Is(err, rfs.ErrNoSpace): // no write waits for this space, so the target stays in the cluster
		q.fail(wire.StatusNoSpace, err)
	default:
		q.answer(wire.AppendProbeReply(q.head[:0], wire.ProbeReply{Bytes: int64(mib) << 20, Write: write, Read: read}), err)
	}
}
