package control

// Links counts the links of a mount to the servers.
type Links struct {
	RDMA, TCP int64
	WhyTCP    string // why the most recent TCP link does not use RDMA
}

// Links counts the links of the handle's mount.
func (h *Handle) Links() (Links, error) { return LinksRequest.ask(h, struct{}{}) }
