#include "go_asm.h"
#include "textflag.h"

#define SYS_write      1
#define SYS_clone      56
#define SYS_exit_group 231

#define STEP   R12
#define REPORT R13

// func cloneAndFollow(flags int, steps uintptr, report int) int
TEXT ·cloneAndFollow(SB), NOSPLIT, $0-32
	MOVQ  steps+8(FP), STEP
	MOVQ  report+16(FP), REPORT
	MOVQ  flags+0(FP), DI
	MOVQ  $0, SI
	MOVQ  $SYS_clone, AX
	SYSCALL
	TESTQ AX, AX
	JZ    call
	MOVQ  AX, ret+24(FP)
	RET

	// The child must not touch the stack, which it shares with its parent or has cleared.
call:
	MOVQ  step_number(STEP), AX
	MOVQ  (step_args+0)(STEP), DI
	MOVQ  (step_args+8)(STEP), SI
	MOVQ  (step_args+16)(STEP), DX
	MOVQ  (step_args+24)(STEP), R10
	MOVQ  (step_args+32)(STEP), R8
	SYSCALL
	TESTQ AX, AX
	JS    failed
	JNZ   next
	ADDQ  step_skipBytes(STEP), STEP

next:
	ADDQ $step__size, STEP
	JMP  call

failed:
	CMPQ step_isOptional(STEP), $0
	JNE  next

	NEGQ AX
	MOVQ AX, step_errno(STEP)
	MOVQ REPORT, DI
	LEAQ step_index(STEP), SI
	MOVQ $const_reportBytes, DX
	MOVQ $SYS_write, AX
	SYSCALL

	MOVQ $1, DI
	MOVQ $SYS_exit_group, AX
	SYSCALL
	INT  $3
