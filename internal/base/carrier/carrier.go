// Package carrier asks a connection which transport carries its calls. That method cannot be added to transport.Conn,
// because outside programs implement that interface.
package carrier

// Of returns what carries the calls of conn now, such as "tcp" or "rdma". It returns "" if the peer has hung up, and
// "unknown" if conn does not tell.
func Of(conn any) string {
	if c, ok := conn.(interface{ Carrier() string }); ok {
		return c.Carrier()
	}
	return "unknown"
}
