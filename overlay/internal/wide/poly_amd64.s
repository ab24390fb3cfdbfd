//go:build !purego

#include "textflag.h"

// Numbers modulo 2^130 − 5 are limbs of 44, 44 and 42 bits, eight side by side. Z0 to Z2 are the sums,
// Z3 to Z5 the factor, Z6 and Z7 twenty times its upper limbs (2^132 is 20), Z8 to Z10 the powers of r.

#define MASK44 Z29
#define MASK42 Z30
#define BIT128 Z31

#define TWENTY(x, to) VPSLLQ $2, x, to; VPADDQ x, to, to; VPSLLQ $2, to, to
#define FACTOR TWENTY(Z4, Z6); TWENTY(Z5, Z7)

// The lower 52 bits of three products, and the rest.
#define COLUMN(a, b, c, x, y, z, low, high) \
	VPXORQ low, low, low; VPXORQ high, high, high; \
	VPMADD52LUQ c, z, low; VPMADD52HUQ c, z, high; \
	VPMADD52LUQ a, x, low; VPMADD52HUQ a, x, high; \
	VPMADD52LUQ b, y, low; VPMADD52HUQ b, y, high

// (x, y, z) = (a, b, c) times the factor. Limbs come below 2^46, those of the factor below 2^45, so
// every operand is below 2^52 and every sum below 2^57. They leave in their bounds, y up to 2^13 above.
#define TIMES(a, b, c, x, y, z) \
	COLUMN(a, b, c, Z3, Z7, Z6, Z16, Z17); \
	COLUMN(a, b, c, Z4, Z3, Z7, Z18, Z19); \
	COLUMN(a, b, c, Z5, Z4, Z3, Z20, Z21); \
	VPSLLQ $8, Z17, Z17; VPADDQ Z17, Z18, Z18; \
	VPSLLQ $8, Z19, Z19; VPADDQ Z19, Z20, Z20; VPSRLQ $44, Z18, Z22; VPADDQ Z22, Z20, Z20; \
	VPSLLQ $10, Z21, Z21; VPSRLQ $42, Z20, Z22; VPADDQ Z22, Z21, Z21; \
	VPADDQ Z21, Z16, Z16; VPSLLQ $2, Z21, Z21; VPADDQ Z21, Z16, Z16; \
	VPANDQ MASK44, Z16, x; VPANDQ MASK44, Z18, y; VPANDQ MASK42, Z20, z; \
	VPSRLQ $44, Z16, Z22; VPADDQ Z22, y, y

// Some lanes of the powers are multiplied by the factor, and that is squared.
#define RAISE(lanes) \
	MOVL $lanes, AX; KMOVW AX, K1; FACTOR; \
	TIMES(Z8, Z9, Z10, Z11, Z12, Z13); \
	VMOVDQA64 Z11, K1, Z8; VMOVDQA64 Z12, K1, Z9; VMOVDQA64 Z13, K1, Z10; \
	TIMES(Z3, Z4, Z5, Z3, Z4, Z5)

TEXT ·horner(SB), NOSPLIT, $0-48
	MOVQ $(1<<44-1), AX; VPBROADCASTQ AX, MASK44
	MOVQ $(1<<42-1), AX; VPBROADCASTQ AX, MASK42
	MOVQ $(1<<40), AX; VPBROADCASTQ AX, BIT128

	// The factor becomes r^8, and the power in the lane of block n r^(8−n).
	MOVQ r+8(FP), AX
	VPBROADCASTQ (AX), Z3; VPBROADCASTQ 8(AX), Z4; VPBROADCASTQ 16(AX), Z5
	VMOVDQA64 Z3, Z8; VMOVDQA64 Z4, Z9; VMOVDQA64 Z5, Z10
	RAISE(0x33)
	RAISE(0x0f)
	RAISE(0x55)
	FACTOR

	MOVQ  parts_base+16(FP), BX
	MOVQ  parts_len+24(FP), DX
	MOVQ  (BX), SI
	MOVQ  8(BX), CX
	MOVQ  first+40(FP), AX
	KMOVW AX, K1
	VPXORQ Z0, Z0, Z0; VPXORQ Z1, Z1, Z1; VPXORQ Z2, Z2, Z2

chunk:
	VMOVDQU64 (SI), Z13; VPUNPCKLQDQ 64(SI), Z13, Z11; VPUNPCKHQDQ 64(SI), Z13, Z13
	VPSRLQ $44, Z11, Z12; VPSLLQ $20, Z13, Z14; VPORQ Z14, Z12, Z12; VPSRLQ $24, Z13, Z13
	VPANDQ MASK44, Z11, Z11; VPANDQ MASK44, Z12, Z12; VPORQ BIT128, Z13, K1, Z13
	VPADDQ Z11, Z0, Z0; VPADDQ Z12, Z1, Z1; VPADDQ Z13, Z2, Z2
	KXNORW K0, K0, K1
	ADDQ   $128, SI
	SUBQ   $128, CX
	JG     more
	DECQ   DX
	JZ     last
	ADDQ   $24, BX
	MOVQ   (BX), SI
	MOVQ   8(BX), CX

more:
	TIMES(Z0, Z1, Z2, Z0, Z1, Z2)
	JMP    chunk

last:
	VMOVDQA64 Z8, Z3; VMOVDQA64 Z9, Z4; VMOVDQA64 Z10, Z5
	FACTOR
	TIMES(Z0, Z1, Z2, Z0, Z1, Z2)
	MOVQ lanes+0(FP), DI
	VMOVDQU64 Z0, (DI); VMOVDQU64 Z1, 64(DI); VMOVDQU64 Z2, 128(DI)
	VZEROUPPER
	RET
