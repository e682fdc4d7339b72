package rdma

import (
	"fmt"

	"rfs/internal/host"
	"rfs/transport"
	"rfs/transport/arena"
)

// maxMessages bounds a device's memory for messages in bytes. It is mapped as queue pairs need it.
const maxMessages = 8 << 30

// messagesOf returns a device's memory for messages, on its NUMA node. It stays mapped until the Fabric ends, because a
// port of DPDK may know it for longer than the device is open. f.mu is held.
func (f *Fabric) messagesOf(device string) (*arena.Arena, error) {
	if a := f.messages[device]; a != nil {
		return a, nil
	}
	a, err := arena.New(arena.Config{Bytes: maxMessages})
	if err != nil {
		return nil, fmt.Errorf("rdma: memory for messages: %w", err)
	}
	node := host.NodeOfAdapter(device)
	a.PreferNode(int(node))
	a.Chunks(node.Place)
	f.messages[device] = a
	return a, nil
}

// A buffer is registered memory for messages. The zero value has none.
type buffer struct {
	buf transport.Buf
	mem []byte
	key uint32
}

// messageBuffer returns a buffer of n bytes. It does not wait for memory, which links may hold for ever.
func (d *device) messageBuffer(n int) (buffer, error) {
	b, ok := d.messages.TryGet(n)
	if !ok {
		return buffer{}, fmt.Errorf("rdma: %s has used up its %d MiB for messages: "+
			"upgrade the clients, or lower their transport.streams", d.c.Name(), d.messages.Stats().Mapped>>20)
	}
	r, err := d.region(b.Bytes())
	if err != nil {
		b.Release()
		return buffer{}, err
	}
	return buffer{b, b.Bytes(), r.lkey}, nil
}

func (b *buffer) release() {
	if b.buf != nil {
		b.buf.Release()
	}
	*b = buffer{}
}
