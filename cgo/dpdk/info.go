package dpdk

// Info describes a port.
type Info struct {
	Driver    string
	MaxPacket int  // bytes of the longest frame; some software drivers name less than they take
	MaxMTU    int  // bytes
	Socket    int  // NUMA node, or -1
	Pieces    bool // sends packets of several pieces
}
