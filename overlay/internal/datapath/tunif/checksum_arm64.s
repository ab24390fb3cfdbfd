//go:build !purego

#include "textflag.h"

// V4 to V7 add the 32-bit words in 64-bit lanes.
//
// func sumBlocks(b []byte) uint64
TEXT ·sumBlocks(SB), NOSPLIT, $0-32
	MOVD b_base+0(FP), R0
	MOVD b_len+8(FP), R1
	VEOR V4.B16, V4.B16, V4.B16
	VEOR V5.B16, V5.B16, V5.B16
	VEOR V6.B16, V6.B16, V6.B16
	VEOR V7.B16, V7.B16, V7.B16

loop:
	VLD1.P 64(R0), [V0.S4, V1.S4, V2.S4, V3.S4]

	// Go's assembler lacks UADALP, which adds pairs of words to lanes of twice the width.
	WORD $0x6ea06804 // UADALP V4.2D, V0.4S
	WORD $0x6ea06825 // UADALP V5.2D, V1.4S
	WORD $0x6ea06846 // UADALP V6.2D, V2.4S
	WORD $0x6ea06867 // UADALP V7.2D, V3.4S
	SUBS $64, R1
	BGT  loop

	VADD V5.D2, V4.D2, V4.D2
	VADD V7.D2, V6.D2, V6.D2
	VADD V6.D2, V4.D2, V4.D2
	VMOV V4.D[0], R0
	VMOV V4.D[1], R1
	ADD  R1, R0
	MOVD R0, ret+24(FP)
	RET
