package link

import "rfs/internal/base/zerocopy"

var _ zerocopy.Conn = (*Conn)(nil)

// Expose allows calls to use parts of an application's buffer as their dst, and reports whether any link uses RDMA. It
// is meant for rfs's own client. Such a call fails if it is sent over a device that was added after Expose.
func (c *Conn) Expose(r *zerocopy.Region) (rdma bool, err error) {
	for i := range c.t.cfg.Streams {
		l := c.links[i].Load()
		if l == nil || l.dead.Load() {
			continue
		}
		if qp, ok := l.qp.(interface{ Expose(*zerocopy.Region) error }); ok {
			if err := qp.Expose(r); err != nil {
				return false, err
			}
			rdma = true
		}
	}
	return rdma, nil
}
