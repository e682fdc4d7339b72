package dpdk

// Info describes a port.
type Info struct {
	Driver    string
	MaxPacket int  // longest frame in bytes; some software drivers report less than they accept
	MaxMTU    int  // bytes
	Socket    int  // NUMA node, or -1
	Pieces    bool // the port can send multi-segment packets
}
