package controlserver

import (
	"rfs"
	"rfs/internal/mountapi/control"
)

func (c *call) layout(args control.LayoutArgs) (control.Layout, error) {
	l, err := control.LayoutPage(c.files.Map(), &c.subject, args, new(page).fits)
	if err == nil {
		l.Group, err = c.meta.GroupOf(c.ctx, c.subject.Inode)
	}
	return l, err
}

// A Network reports how many of a mount's links to the servers use RDMA, and how many TCP.
type Network interface {
	Links() (rdma, tcp int64, whyTCP string)
}

func (c *call) links(struct{}) (l control.Links, err error) {
	if c.net == nil {
		return l, rfs.ErrUnsupported
	}
	l.RDMA, l.TCP, l.WhyTCP = c.net.Links()
	return l, nil
}

func (c *call) clusterID(struct{}) (string, error) {
	return c.files.Map().ClusterID.String(), nil
}
