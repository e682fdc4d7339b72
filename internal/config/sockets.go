package config

import (
	"context"
	"net"
)

// Sockets stand in for those of the operating system, as the network of internal/simnet does in tests.
type Sockets interface {
	Dial(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
}

type socketsKey struct{}

// WithSockets returns a context with which node.Dev starts a cluster on these sockets.
func WithSockets(ctx context.Context, s Sockets) context.Context {
	return context.WithValue(ctx, socketsKey{}, s)
}

// SocketsOf returns the sockets that WithSockets has set, or nil.
func SocketsOf(ctx context.Context) Sockets {
	s, _ := ctx.Value(socketsKey{}).(Sockets)
	return s
}
