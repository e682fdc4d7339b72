package scrub

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"rfs"
	"rfs/chunkstore"
	"rfs/server/internal/peer"
)

// This file tracks which spans of the index a pass has read.

// everything is the span of a whole pass.
var everything = chunkstore.ScrubSpan{To: chunkstore.ScrubPlace{Pool: math.MaxUint16, Slot: math.MaxUint32}}

func spanOf(ref peer.SlotRef) chunkstore.ScrubSpan {
	return chunkstore.ScrubSpan{
		From: chunkstore.ScrubPlace{Pool: ref.Pool, Slot: ref.Slot}, To: chunkstore.ScrubPlace{Pool: ref.Pool, Slot: ref.Slot + 1},
	}
}

// afterStripe returns the place behind all shards of a stripe in the slot of p. It is the same on all members.
func afterStripe(p chunkstore.ScrubPlace, inode rfs.InodeID, stripe uint32) chunkstore.ScrubPlace {
	p.Key, p.After = rfs.ShardKey{Inode: inode, Stripe: stripe, Shard: math.MaxUint8}, true
	return p
}

func before(a, b chunkstore.ScrubPlace) bool {
	c := cmp.Or(cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Slot, b.Slot), a.Key.Compare(b.Key))
	return c < 0 || c == 0 && !a.After && b.After
}

func earlier(a, b chunkstore.ScrubPlace) chunkstore.ScrubPlace {
	if before(a, b) {
		return a
	}
	return b
}

func later(a, b chunkstore.ScrubPlace) chunkstore.ScrubPlace {
	if before(a, b) {
		return b
	}
	return a
}

// unread returns the first part of x that the pass has not read, and whether there is one.
func (p *plan) unread(x chunkstore.ScrubSpan) (chunkstore.ScrubSpan, bool) {
	x.From = later(x.From, p.Next)
	for _, done := range p.Done[p.reaching(x.From):] {
		if before(x.From, done.From) {
			x.To = earlier(x.To, done.From)
			break
		}
		x.From = done.To
	}
	return x, before(x.From, x.To)
}

// maxSpans bounds the saved state. A span that is not recorded is read again.
const maxSpans = 1 << 14

// cover records that the pass has read x.
func (p *plan) cover(x chunkstore.ScrubSpan) {
	i := p.reaching(x.From)
	end := i
	for ; end < len(p.Done) && !before(x.To, p.Done[end].From); end++ {
		x.From, x.To = earlier(x.From, p.Done[end].From), later(x.To, p.Done[end].To)
	}
	if before(p.Next, x.From) {
		p.Done = slices.Replace(p.Done, i, end, x)
	} else {
		p.Next, p.Done = later(p.Next, x.To), slices.Delete(p.Done, i, end)
	}
}

// reaching returns the index of the first span in Done that does not end before at.
func (p *plan) reaching(at chunkstore.ScrubPlace) int {
	return sort.Search(len(p.Done), func(i int) bool { return !before(p.Done[i].To, at) })
}
