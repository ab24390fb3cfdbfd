//go:build !purego

#include "textflag.h"

// Each 64-bit lane of Y0 adds whole 64-bit words and may overflow. Y1 adds their upper halves.
// The sum of the lower halves is then Y0 - (Y1 << 32).
//
// func sumBlocks(b []byte) uint64
TEXT ·sumBlocks(SB), NOSPLIT, $0-32
	MOVQ  b_base+0(FP), SI
	MOVQ  b_len+8(FP), CX
	VPXOR Y0, Y0, Y0
	VPXOR Y1, Y1, Y1

loop:
	VMOVDQU (SI), Y2
	VMOVDQU 32(SI), Y3
	VPADDQ  Y2, Y0, Y0
	VPADDQ  Y3, Y0, Y0
	VPSRLQ  $32, Y2, Y2
	VPSRLQ  $32, Y3, Y3
	VPADDQ  Y2, Y1, Y1
	VPADDQ  Y3, Y1, Y1
	ADDQ    $64, SI
	SUBQ    $64, CX
	JGT     loop

	VPSLLQ $32, Y1, Y2
	VPSUBQ Y2, Y0, Y0
	VPADDQ Y1, Y0, Y0

	// Add the four lanes.
	VEXTRACTI128 $1, Y0, X1
	VPADDQ       X1, X0, X0
	VPSRLDQ      $8, X0, X1
	VPADDQ       X1, X0, X0
	VMOVQ        X0, AX
	VZEROUPPER
	MOVQ         AX, ret+24(FP)
	RET
