package roce

import "golang.org/x/sys/cpu"

// wide says that the processor has the 512-bit carry-less multiplication that fold needs.
var wide = cpu.X86.HasAVX512F && cpu.X86.HasAVX512VPCLMULQDQ

// fold returns the state of a CRC after p, whose length is a multiple of 256 bytes. It copies p to the memory at to,
// unless that is nil.
//
//go:noescape
func fold(state uint32, p []byte, to *byte) uint32
