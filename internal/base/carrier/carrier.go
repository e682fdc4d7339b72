// Package carrier asks a connection what carries its calls. The method is no part of transport.Conn, which programs implement.
package carrier

// Of returns what carries the calls of conn now, such as "tcp" or "rdma". It returns "" if the peer has hung up, and "unknown" if conn does not tell.
func Of(conn any) string {
	if c, ok := conn.(interface{ Carrier() string }); ok {
		return c.Carrier()
	}
	return "unknown"
}
