package peering

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/internal/route"
)

// heirs tells the tops of other groups what they inherit from this one's directories, after each change of their
// stubs. A new leader does not know what has arrived, and tells all.
type heirs struct {
	*Peers
	work chan struct{} // capacity 1: dirty has new stubs

	mu    sync.Mutex
	dirty map[rfs.InodeID]struct{}
}

// heirsAtOnce is how many tops one command updates, which takes a few milliseconds.
const heirsAtOnce = 128

func (h *heirs) init(p *Peers) {
	h.Peers, h.work, h.dirty = p, make(chan struct{}, 1), map[rfs.InodeID]struct{}{}
}

func (h *heirs) mark(stubs ...rfs.InodeID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, ino := range stubs {
		h.dirty[ino] = struct{}{}
	}
	pause.Signal(h.work)
}

func (h *heirs) markAll() {
	if !h.State.Standing().Several {
		return
	}
	all, err := h.State.Stubs()
	if err != nil {
		h.Log.Error("borders not read", "err", err)
	}
	h.mark(all...)
}

func (h *heirs) run() {
	for h.markAll(); pause.Await(h.ctx, h.work) == nil; {
		if h.pass() != nil {
			pause.For(h.ctx, h.Round)
		}
	}
}

// pass sends to all groups at once, and to each in order. What has not arrived is dirty again.
func (h *heirs) pass() error {
	h.mu.Lock()
	stubs := slices.Sorted(maps.Keys(h.dirty))
	clear(h.dirty)
	h.mu.Unlock()
	to := map[uint32][]*grouppb.Inherited{}
	for _, ino := range stubs {
		if from, group, err := h.State.Inheritance(ino); err != nil {
			h.Log.Error("border not read", "inode", ino, "err", err)
		} else if from != nil {
			to[group] = append(to[group], from)
		}
	}
	return parallel.Each(slices.Sorted(maps.Keys(to)), route.MaxGroups, func(group uint32) (err error) {
		for some := range slices.Chunk(to[group], heirsAtOnce) {
			if err == nil {
				err = h.send(group, some)
			}
			for i := 0; err != nil && i < len(some); i++ {
				h.mark(rfs.InodeID(some[i].GetTop()))
			}
		}
		return err
	})
}

func (h *heirs) send(group uint32, all []*grouppb.Inherited) error {
	ctx, cancel := context.WithTimeout(h.ctx, callTime)
	defer cancel()
	_, err := h.command(ctx, group, &grouppb.Command{Op: &grouppb.Command_Inherit{Inherit: &grouppb.Inheritance{Stamp: h.stamp(), All: all}}})
	if errors.Is(err, remote.ErrGroupRemoved) {
		return nil
	}
	return err
}
