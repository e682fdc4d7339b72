package link

import "rfs/internal/base/zerocopy"

var _ zerocopy.Conn = (*Conn)(nil)

// Expose lets calls lend parts of a program's buffer as their dst, and reports whether RDMA carries them. It is for
// rfs's own client. A call fails if it gets on a link whose device has come since.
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
