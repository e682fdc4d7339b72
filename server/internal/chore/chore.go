// Package chore is the interface between a server and the packages that do its background work. It gives them the
// cluster map, memory, calls to targets, and the server's own targets. They see nothing else of the server.
//
//	server                       answers requests, and makes one Host
//	  scrub                      reads and checks all that a target stores
//	  leader                     settles, folds and gathers stripes; the janitor
//	  heal                       repairs versions, and syncs a target with its slots
//	  reclaim                    frees stored bytes if the evidence is there; fills the quarantine
//	  peer                       the members of a slot, and the versions that they store
//	  chore                      Host, Target, Locks
//
// Each package imports only those below it in this list.
package chore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/longlist"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// CallTimeout bounds a call to another target. It is longer than half a lease: a target
	// that does not answer in that time is declared down.
	CallTimeout = 5 * time.Second
	// MaxWait is the longest time that a background task waits for a target's clients.
	MaxWait = 10 * time.Second
	// BackgroundTimeout bounds a READ or PREPARE that may have to wait for clients.
	BackgroundTimeout = MaxWait + 2*CallTimeout
	// StripeTimeout bounds the background work on one stripe.
	StripeTimeout = 10 * BackgroundTimeout
)

// A Host is the server as its background packages see it.
type Host struct {
	Ctx    context.Context // ends when the server is closed
	Go     func(func())    // starts a goroutine that the server's Close waits for
	Log    *slog.Logger
	Tick   time.Duration // the time unit for pauses and retries (server.Options.Tick)
	Memory interface {
		Get(ctx context.Context, n int) (transport.Buf, error)
	}

	Map func() *placement.Map
	// RefreshMap fetches a map of epoch min or later. If there is none yet, the old one stays.
	RefreshMap func(ctx context.Context, min rfs.Epoch)
	// Send sends a request to a target of this server or of another.
	Send func(ctx context.Context, m *placement.Map, t rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error)
}

// A Target is one of the server's own targets.
type Target struct {
	ID    rfs.TargetID
	Name  string
	Store *chunkstore.Store
	// Serves reports whether the target takes requests: it is neither fenced nor failed.
	Serves func() bool
}

// Call sends a request to a target of this server or of another. For a status other than OK it returns the reply and
// an error.
func (h *Host) Call(ctx context.Context, m *placement.Map, t rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return h.CallFor(ctx, CallTimeout, m, t, op, hdr, src, dst)
}

// CallFor is Call with a timeout of d.
func (h *Host) CallFor(ctx context.Context, d time.Duration, m *placement.Map, t rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	rep, err := h.Send(ctx, m, t, op, hdr, src, dst)
	if err == nil && rep.Status != wire.StatusOK {
		err = &transport.StatusError{Op: op, Status: rep.Status}
	}
	if err != nil {
		return rep, fmt.Errorf("target %v: %w", t, err)
	}
	return rep, nil
}

// Flush sends SYNC to a target. A target that has crashed answers, too, although it has lost what it had not flushed.
// Only the map tells that. So Flush fetches the target's map, and the caller must judge by Host.Map afterwards.
func (h *Host) Flush(ctx context.Context, m *placement.Map, t rfs.TargetID, flags uint8) error {
	ctx, cancel := context.WithTimeout(ctx, BackgroundTimeout)
	defer cancel()
	hdr := wire.AppendCommon(nil, &wire.Common{Target: t, Flags: flags})
	rep, err := h.CallFor(ctx, BackgroundTimeout, m, t, wire.OpSync, hdr, nil, nil)
	if err != nil {
		return err
	}
	st, err := wire.DecodeTargetStat(rep.Header)
	if err != nil || st.MapEpoch <= h.Map().Epoch {
		return err
	}
	if h.RefreshMap(ctx, st.MapEpoch); h.Map().Epoch < st.MapEpoch {
		return fmt.Errorf("target %v has the newer map %d: %w", t, st.MapEpoch, rfs.ErrUnavailable)
	}
	return nil
}

// CallForList asks a target for a list of versions, and passes the reply to use. It starts with a buffer of bufSize
// bytes, and retries with a larger one if the list does not fit.
func (h *Host) CallForList(ctx context.Context, m *placement.Map, target rfs.TargetID, op wire.Op, hdr []byte, bufSize int, use func(header, list []byte) error) error {
	return longlist.Fetch(bufSize, func(size int) (rep transport.Reply, err error) {
		buf, err := h.Memory.Get(ctx, size)
		if err != nil {
			return rep, err
		}
		defer buf.Release()
		if rep, err = h.Call(ctx, m, target, op, hdr, nil, buf); err != nil {
			return rep, err
		}
		return rep, use(rep.Header, buf.Bytes()[:rep.Pushed])
	})
}

// RefreshIfStale fetches the map if err says that a peer has a newer one.
func (h *Host) RefreshIfStale(err error, m *placement.Map) {
	if errors.Is(err, rfs.ErrStaleEpoch) {
		h.RefreshMap(h.Ctx, m.Epoch+1)
	}
}

// Buffers allocates n buffers of size bytes. If that fails, it releases the ones that it has allocated.
func (h *Host) Buffers(ctx context.Context, n, size int) (bufs []transport.Buf, err error) {
	bufs = make([]transport.Buf, n)
	for i := range bufs {
		if bufs[i], err = h.Memory.Get(ctx, size); err != nil {
			Release(bufs[:i])
			return nil, err
		}
	}
	return bufs, nil
}

// Release releases all non-nil buffers.
func Release(bufs []transport.Buf) {
	for _, b := range bufs {
		if b != nil {
			b.Release()
		}
	}
}
