package rfs

// Addr is where a peer can be reached. The zero value means no address.
type Addr struct {
	Network string `json:"network"` // "tcp", or "unix" if Address is a socket path
	Address string `json:"address"`
	// Local, if set, is the path of a Unix socket of the same server. Peers on the
	// host that HostID names prefer it.
	Local  string `json:"local,omitempty"`
	HostID string `json:"host_id,omitempty"`
}

func (a Addr) String() string { return a.Network + "://" + a.Address }
