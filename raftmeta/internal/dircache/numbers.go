package dircache

import (
	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// numbers are the inode numbers that the service has reserved for the files which the session makes by itself. Cache.mu guards them.
type numbers struct {
	free   []attr.InodeRange
	asking bool // the session has asked for more
}

// fewNumbers is the number of free ones below which the session asks for more.
const fewNumbers = attr.MaxNumbers / 2

// next returns the next number, or 0 if there is none.
func (ns *numbers) next() uint64 {
	if len(ns.free) == 0 {
		return 0
	}
	return ns.free[0].Next
}

// use uses up the number that next returned.
func (ns *numbers) use() {
	if ns.free[0].Next++; ns.free[0].Next == ns.free[0].End {
		ns.free = ns.free[1:]
	}
}

// want returns how many numbers the session should ask for. The caller hands the answer to got.
func (ns *numbers) want() uint32 {
	left := uint64(0)
	for _, r := range ns.free {
		left += r.End - r.Next
	}
	if ns.asking || left >= fewNumbers {
		return 0
	}
	ns.asking = true
	return attr.MaxNumbers
}

// got stores the numbers in the answer to a Delegate, unless an earlier session than id asked for them.
func (ns *numbers) got(id rfs.SessionID, cmd *metapb.Command, rep *metapb.Response) {
	count, first := uint64(cmd.GetDelegate().GetNumbers()), uint64(rep.GetOffset())
	if count > 0 {
		ns.asking = false
	}
	if count > 0 && first > 0 && rfs.SessionID(cmd.GetSession()) == id {
		ns.free = append(ns.free, attr.InodeRange{Next: first, End: first + count})
	}
}

// useNumber uses up the next number, and asks for more if few are left. mu is held.
func (c *Cache) useNumber() uint64 {
	number := c.numbers.next()
	c.numbers.use()
	if more := c.numbers.want(); more > 0 {
		c.service.Go(func() { c.getNumbers(more) })
	}
	return number
}

func (c *Cache) getNumbers(more uint32) {
	cmd := &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Numbers: more}}}
	rep, _ := c.Command(c.service.Context(), cmd)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.numbers.got(c.session, cmd, rep)
}
