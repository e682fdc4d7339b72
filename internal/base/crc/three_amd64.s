#include "textflag.h"

// CRC32 takes three cycles, and one can start in each cycle. So three independent chains keep the unit busy.
#define STEP(off) \
	CRC32Q (off)(SI), AX      \
	CRC32Q (4096+off)(SI), BX \
	CRC32Q (8192+off)(SI), DX

// func three(state *[3]uint32, blocks, next *[threeBlocks]byte)
TEXT ·three(SB), NOSPLIT, $0-24
	MOVQ state+0(FP), R8
	MOVQ blocks+8(FP), SI
	MOVQ next+16(FP), DI
	MOVL (R8), AX
	MOVL 4(R8), BX
	MOVL 8(R8), DX
	LEAQ 4096(SI), CX

line:
	PREFETCHT0 (DI)
	PREFETCHT0 64(DI)
	PREFETCHT0 128(DI)
	STEP(0)
	STEP(8)
	STEP(16)
	STEP(24)
	STEP(32)
	STEP(40)
	STEP(48)
	STEP(56)
	ADDQ $192, DI
	ADDQ $64, SI
	CMPQ SI, CX
	JNE  line
	MOVL AX, (R8)
	MOVL BX, 4(R8)
	MOVL DX, 8(R8)
	RET

// func prefetch(b []byte)
TEXT ·prefetch(SB), NOSPLIT, $0-24
	MOVQ b_base+0(FP), SI
	MOVQ b_len+8(FP), CX

line:
	PREFETCHT0 (SI)
	ADDQ $64, SI
	SUBQ $64, CX
	JGT  line
	RET
