package rdma

import (
	"encoding/binary"
	"fmt"

	"rfs/verbs"
)

// offer describes one end of a queue pair to the other end, little-endian:
//
//	 0 version 1     1
//	 1 flags 1       1: the GID is its address, else the LID
//	                 2: it waits for a receive of a shared queue, if the peer has one
//	                 4: its receives come from a shared queue
//	                 8: it writes a reply's payload in strides, if a request asks for that
//	 2 path MTU 1    code (enum ibv_mtu) of its port's active MTU
//	 3 reads 1       how many READs it serves at once
//	 4 number 4      of the queue pair
//	 8 PSN 4         of its first packet
//	12 LID 2
//	14 receives 2    the peer's credits, for messages of transport.MaxMessage each
//	16 GID 16
//	32 delay 1      code of the longest time in which its device acknowledges; release 0.1 ends before this field
//	33 ECE 12       its enhancements, or those accepted: vendor, options, mask
type offer struct {
	global, waits, shared bool
	strides               bool
	mtu                   verbs.MTU
	reads                 uint8
	qpn, psn              uint32
	lid                   uint16
	receives              uint16
	gid                   verbs.GID
	ackDelay              uint8
	ece                   verbs.ECE
}

const (
	offerSize    = 32 // the size in release 0.1
	newOfferSize = 45
	offerVersion = 1
)

func (o *offer) encode() []byte {
	b := make([]byte, newOfferSize)
	b[0], b[2], b[3] = offerVersion, byte(o.mtu), o.reads
	for i, set := range []bool{o.global, o.waits, o.shared, o.strides} {
		if set {
			b[1] |= 1 << i
		}
	}
	binary.LittleEndian.PutUint32(b[4:], o.qpn)
	binary.LittleEndian.PutUint32(b[8:], o.psn)
	binary.LittleEndian.PutUint16(b[12:], o.lid)
	binary.LittleEndian.PutUint16(b[14:], o.receives)
	copy(b[16:], o.gid[:])
	b[32] = o.ackDelay
	binary.LittleEndian.PutUint32(b[33:], o.ece.Vendor)
	binary.LittleEndian.PutUint32(b[37:], o.ece.Options)
	binary.LittleEndian.PutUint32(b[41:], o.ece.Mask)
	return b
}

func (o *offer) parse(b []byte) error {
	if len(b) < offerSize || b[0] != offerVersion {
		return fmt.Errorf("rdma: cannot read the peer's offer of a queue pair (%d bytes, another version): run the same release of rfs on both", len(b))
	}
	*o = offer{
		global: b[1]&1 != 0, waits: b[1]&2 != 0, shared: b[1]&4 != 0, strides: b[1]&8 != 0,
		mtu: verbs.MTU(b[2]), reads: b[3],
		qpn: binary.LittleEndian.Uint32(b[4:]), psn: binary.LittleEndian.Uint32(b[8:]),
		lid: binary.LittleEndian.Uint16(b[12:]), receives: binary.LittleEndian.Uint16(b[14:]), gid: verbs.GID(b[16:]),
	}
	if len(b) >= newOfferSize {
		o.ackDelay = min(b[32], 31)
		o.ece = verbs.ECE{Vendor: binary.LittleEndian.Uint32(b[33:]), Options: binary.LittleEndian.Uint32(b[37:]), Mask: binary.LittleEndian.Uint32(b[41:])}
	}
	if o.receives <= reservedCredits || o.receives > maxReceives {
		return fmt.Errorf("rdma: the peer has posted %d receives: want %d to %d", o.receives, reservedCredits+1, maxReceives)
	}
	return nil
}
