package uring

// The kernel's interface, as io_uring_setup(2), io_uring_enter(2) and io_uring_register(2) describe it.
const (
	setupCoopTaskrun  = 1 << 8 // since Linux 5.19
	featNativeWorkers = 1 << 9 // since Linux 5.12
	enterGetEvents    = 1 << 0

	offsetRings = 0
	offsetSQEs  = 0x10000000

	opReadFixed = 4
	opRead      = 22

	registerBuffers   = 0
	unregisterBuffers = 1
)

// params is struct io_uring_params. The fields of sq and cq are offsets in the mapping of the rings.
type params struct {
	sqEntries, cqEntries, flags uint32
	_                           [2]uint32
	features                    uint32
	_                           [4]uint32
	sq                          struct {
		head, tail uint32
		_          [4]uint32
		array      uint32
		_          [3]uint32
	}
	cq struct {
		head, tail uint32
		_          [3]uint32
		cqes       uint32
		_          [4]uint32
	}
}

// An sqe is an entry of the submission queue.
type sqe struct {
	opcode    uint8
	_         [3]byte
	fd        int32
	off, addr uint64
	length    uint32
	_         uint32
	userData  uint64
	bufIndex  uint16
	_         [22]byte
}

// A cqe is an entry of the completion queue.
type cqe struct {
	userData uint64
	result   int32
	_        uint32
}
