package ondemand

import (
	"fmt"
	"net"
	"testing"
)

// Ports that were only probed would repeat among so many.
func TestReservedPortsStayFreeForTheirListeners(t *testing.T) {
	seen := map[int]bool{}
	for range 400 {
		port, socket, err := reservePort()
		if err != nil || seen[port] {
			t.Fatal(port, err)
		}
		defer socket.Close()
		seen[port] = true
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err != nil {
			t.Fatal(err)
		}
		_ = l.Close()
	}
}
