package soft

import (
	"time"
	"unsafe"

	"rfs/cgo/ibverbs"
	"rfs/verbs"
)

// transitions has the allowed changes of a queue pair's state, with the attributes that each needs.
var transitions = map[[2]verbs.QPState]uint32{
	{verbs.QPReset, verbs.QPInit}: ibverbs.QPPKeyIndex | ibverbs.QPPort | ibverbs.QPAccessFlags,
	{verbs.QPInit, verbs.QPRTR}: ibverbs.QPAV | ibverbs.QPPathMTU | ibverbs.QPDestQPN | ibverbs.QPRQPSN |
		ibverbs.QPMaxDestRd | ibverbs.QPMinRNRTimer,
	{verbs.QPRTR, verbs.QPRTS}: ibverbs.QPTimeout | ibverbs.QPRetryCnt | ibverbs.QPRNRRetry | ibverbs.QPSQPSN | ibverbs.QPMaxRdAtomic,
}

// Allowed reports whether a queue pair may go from one state to another with the attributes of
// mask. Every state may go to RESET and to ERR.
func Allowed(from, to verbs.QPState, mask uint32) bool {
	if to == verbs.QPReset || to == verbs.QPError {
		return true
	}
	need, ok := transitions[[2]verbs.QPState{from, to}]
	return ok && mask&need == need
}

// Opcode returns the opcode that the completion of a send request has.
func Opcode(request uint32) uint32 {
	switch request {
	case verbs.OpRead:
		return verbs.WCRead
	case verbs.OpWrite, verbs.OpWriteImm:
		return verbs.WCWrite
	}
	return verbs.WCSend
}

// Imm sets the immediate data of a completion.
func Imm(wc *verbs.WC, imm uint32) {
	b := [4]byte{byte(imm >> 24), byte(imm >> 16), byte(imm >> 8), byte(imm)}
	wc.ImmBE, wc.Flags = *(*uint32)(unsafe.Pointer(&b)), ibverbs.WCWithImm
}

// rnrPauses are in microseconds, by the code of an RNR timer.
var rnrPauses = [32]int{655360, 10, 20, 30, 40, 60, 80, 120, 160, 240, 320, 480, 640, 960, 1280, 1920, 2560, 3840, 5120, 7680, 10240,
	15360, 20480, 30720, 40960, 61440, 81920, 122880, 163840, 245760, 327680, 491520}

// RNRPause decodes an RNR timer (InfiniBand Architecture Specification 1, table 45).
func RNRPause(code uint8) time.Duration {
	return time.Duration(rnrPauses[code&31]) * time.Microsecond
}
