package cache

// A stream is a handle that writes or reads in order. It needs memory for the stripe that it is in, for as long as it takes to get through that.
// A node has a stream for each rank, so these stripes get their memory apart from the fixed budgets, from Memory.Streams:
//
//	a writer   raises the limit of Memory.Dirty by the size of its buffer, until the buffer is launched. The bytes in flight
//	           thus stay within the fixed budget, and a writer that is faster than the targets takes no more memory than that.
//	a reader   with short reads fetches the stripe that it is in, if Memory.AheadShare is in use. It reads further ahead only within that share.

// setApart makes n bytes of b count against Memory.Streams, if b belongs to a stream and these are free. The file's lock is held.
func (c *Cache) setApart(b *Buffer, n int64) {
	more := n - b.raised
	if !b.inOrder || more == 0 {
		return
	}
	mem := &c.cfg.Memory
	if more > 0 && !mem.Streams.TryAcquire(more) {
		b.apart.Store(false)
		return
	}
	b.raised = n
	b.apart.Store(n > 0)
	c.raising.Lock()
	mem.Dirty.SetLimit(mem.Dirty.Limit() + more)
	c.raising.Unlock()
	if more < 0 {
		mem.Streams.Release(-more)
	}
}
