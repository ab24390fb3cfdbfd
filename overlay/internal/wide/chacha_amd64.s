//go:build !purego

#include "textflag.h"

// A register has one row of four blocks, so four registers have four blocks (RFC 8439, section 2.3).

DATA sigma<>+0(SB)/16, $"expand 32-byte k"
GLOBL sigma<>(SB), RODATA|NOPTR, $16

// What the four counters in a row begin with, and grow by.
DATA counters<>+16(SB)/4, $1
DATA counters<>+32(SB)/4, $2
DATA counters<>+48(SB)/4, $3
GLOBL counters<>(SB), RODATA|NOPTR, $64
DATA four<>+0(SB)/4, $4
GLOBL four<>(SB), RODATA|NOPTR, $16

// The first state into Z24 to Z27, from the key at AX and the nonce at BX.
#define STATE \
	VBROADCASTI32X4 sigma<>(SB), Z24; \
	VBROADCASTI32X4 (AX), Z25; \
	VBROADCASTI32X4 16(AX), Z26; \
	VMOVQ (BX), X0; VPINSRD $2, 8(BX), X0, X0; VPSLLDQ $4, X0, X0; \
	VSHUFI32X4 $0, Z0, Z0, Z27; \
	VPADDD counters<>(SB), Z27, Z27; \
	VBROADCASTI32X4 four<>(SB), Z28; \
	VMOVDQA32 Z27, Z29

#define BEGIN(a, b, c, d) VMOVDQA32 Z24, a; VMOVDQA32 Z25, b; VMOVDQA32 Z26, c; VMOVDQA32 Z29, d; VPADDD Z28, Z29, Z29
#define ADD(a, b, c, d) VPADDD Z24, a, a; VPADDD Z25, b, b; VPADDD Z26, c, c; VPADDD Z27, d, d; VPADDD Z28, Z27, Z27

// The lines of a quarter round (section 2.1).
#define LINE1(a, b, c, d) VPADDD b, a, a; VPXORD a, d, d; VPROLD $16, d, d
#define LINE2(a, b, c, d) VPADDD d, c, c; VPXORD c, b, b; VPROLD $12, b, b
#define LINE3(a, b, c, d) VPADDD b, a, a; VPXORD a, d, d; VPROLD $8, d, d
#define LINE4(a, b, c, d) VPADDD d, c, c; VPXORD c, b, b; VPROLD $7, b, b

// Diagonals become columns, and back. Row b is ready last, and stays.
#define SLANT(a, b, c, d) VPSHUFD $0x93, a, a; VPSHUFD $0x39, c, c; VPSHUFD $0x4e, d, d
#define ERECT(a, b, c, d) VPSHUFD $0x39, a, a; VPSHUFD $0x93, c, c; VPSHUFD $0x4e, d, d

// Rows become blocks, at DI.
#define STORE(a, b, c, d) \
	VSHUFI32X4 $0x44, b, a, Z30; VSHUFI32X4 $0xee, b, a, b; \
	VSHUFI32X4 $0x44, d, c, Z31; VSHUFI32X4 $0xee, d, c, d; \
	VSHUFI32X4 $0x88, Z31, Z30, a; VMOVDQU32 a, (DI); \
	VSHUFI32X4 $0xdd, Z31, Z30, a; VMOVDQU32 a, 64(DI); \
	VSHUFI32X4 $0x88, d, b, a; VMOVDQU32 a, 128(DI); \
	VSHUFI32X4 $0xdd, d, b, a; VMOVDQU32 a, 192(DI); \
	ADDQ $256, DI

#define ONE(step) step(Z0, Z1, Z2, Z3)
#define SIX(step) \
	step(Z0, Z1, Z2, Z3); \
	step(Z4, Z5, Z6, Z7); \
	step(Z8, Z9, Z10, Z11); \
	step(Z12, Z13, Z14, Z15); \
	step(Z16, Z17, Z18, Z19); \
	step(Z20, Z21, Z22, Z23)

#define TWO_ROUNDS(all) \
	all(LINE1); all(LINE2); all(LINE3); all(LINE4); all(SLANT); \
	all(LINE1); all(LINE2); all(LINE3); all(LINE4); all(ERECT)

TEXT ·stream24(SB), NOSPLIT, $0-24
	MOVQ out+0(FP), DI
	MOVQ key+8(FP), AX
	MOVQ nonce+16(FP), BX
	STATE
	SIX(BEGIN)
	MOVQ $10, CX

rounds:
	TWO_ROUNDS(SIX)
	DECQ CX
	JNZ  rounds
	SIX(ADD)
	SIX(STORE)
	VZEROUPPER
	RET

TEXT ·stream1(SB), NOSPLIT, $0-24
	MOVQ out+0(FP), DI
	MOVQ key+8(FP), AX
	MOVQ nonce+16(FP), BX
	STATE
	ONE(BEGIN)
	MOVQ $10, CX

rounds:
	TWO_ROUNDS(ONE)
	DECQ CX
	JNZ  rounds
	ONE(ADD)
	VMOVDQU X0, (DI); VMOVDQU X1, 16(DI); VMOVDQU X2, 32(DI); VMOVDQU X3, 48(DI)
	VZEROUPPER
	RET

TEXT ·xor(SB), NOSPLIT, $0-56
	MOVQ dst_base+0(FP), DI
	MOVQ src_base+24(FP), SI
	MOVQ src_len+32(FP), CX
	MOVQ stream+48(FP), BX

block:
	ADDQ $64, BX
	CMPQ CX, $64
	JB   rest
	VMOVDQU32 (SI), Z0; VPXORD (BX), Z0, Z0; VMOVDQU32 Z0, (DI)
	ADDQ $64, SI
	ADDQ $64, DI
	SUBQ $64, CX
	JMP  block

rest:
	TESTQ CX, CX
	JZ    done
	MOVQ  $1, AX; SHLQ CX, AX; DECQ AX; KMOVQ AX, K1
	VMOVDQU8.Z (SI), K1, Z0; VPXORD (BX), Z0, Z0; VMOVDQU8 Z0, K1, (DI)

done:
	VZEROUPPER
	RET
