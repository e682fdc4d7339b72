package control

import "rfs"

// A Network counts its links.
type Network interface {
	Links() (rdma, tcp int64, whyTCP string)
}

// Links counts the links of a mount to the servers.
type Links struct {
	RDMA, TCP int64
	WhyTCP    string // the reason why the last one that uses TCP has no RDMA
}

var linksRequest = define("links", func(v *visit, _ struct{}) (l Links, err error) {
	if v.net == nil {
		return l, rfs.ErrUnsupported
	}
	l.RDMA, l.TCP, l.WhyTCP = v.net.Links()
	return l, nil
})

// Links returns those of the place's mount.
func (p *Handle) Links() (Links, error) { return linksRequest.ask(p, struct{}{}) }
