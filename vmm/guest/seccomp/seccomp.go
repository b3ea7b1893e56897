// Package seccomp compiles Docker's default filter of system calls for a guest.
//
// The rules come from Docker's own module. The host compiles them, so that the agent, which is in the memory of each
// guest, needs neither the rules nor the tables of system calls. libseccomp would require cgo, and the compiler of
// go-seccomp-bpf supports only one ABI, while a program on amd64 can use three: x86-64, x32 and i386.
package seccomp

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/elastic/go-seccomp-bpf/arch"
	docker "github.com/moby/profiles/seccomp"
	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// The offsets in struct seccomp_data.
const (
	numberAt = 0
	archAt   = 4
	argsAt   = 16
	argBytes = 8
)

type program = []bpf.Instruction

// DefaultFilter returns the filter for a container with capabilities such as CAP_CHOWN, as an array of struct sock_filter.
func DefaultFilter(capabilities []string) []byte {
	instructions, err := bpf.Assemble(compileDefault(capabilities))
	if err != nil {
		panic(err) // the profile is constant, and a test compiles all of its rules
	}
	encoded, _ := binary.Append(nil, binary.LittleEndian, instructions) // they have a fixed size
	return encoded
}

func compileDefault(capabilities []string) program {
	process := &specs.Process{Capabilities: &specs.LinuxCapabilities{Bounding: capabilities}}
	profile, err := docker.GetDefaultProfile(&specs.Spec{Process: process})
	if err != nil {
		panic(err) // only if Linux has no version
	}

	// x32 differs from x86-64 by a bit in the numbers of its calls.
	amd64 := slices.Concat(
		program{load(numberAt)},
		onlyIf(bpf.JumpGreaterOrEqual, uint32(arch.X32.SeccompMask), compileABI(profile, arch.X32)),
		compileABI(profile, arch.X86_64),
	)
	return slices.Concat(
		program{load(archAt)},
		onlyIf(bpf.JumpEqual, unix.AUDIT_ARCH_X86_64, amd64),
		onlyIf(bpf.JumpEqual, unix.AUDIT_ARCH_I386, compileABI(profile, arch.I386)),
		program{bpf.RetConstant{Val: unix.SECCOMP_RET_KILL_PROCESS}},
	)
}

// compileABI returns one test for each range of calls with the same decision, in ascending order.
func compileABI(profile *specs.LinuxSeccomp, table *arch.Info) program {
	rules := map[string][]specs.LinuxSyscall{}
	for _, rule := range profile.Syscalls {
		for _, name := range rule.Names {
			rules[name] = append(rules[name], rule)
		}
	}

	decide := func(number int) program {
		name, isKnown := table.SyscallNumbers[number]
		if !isKnown {
			// As in runc. After this error, a C library falls back to an older call.
			return program{fail(uint(unix.ENOSYS))}
		}
		return append(compileRules(rules[name]), fail(*profile.DefaultErrnoRet))
	}

	code := program{load(numberAt)}
	highest := slices.Max(slices.Collect(maps.Keys(table.SyscallNumbers)))
	for number := range highest + 1 {
		if decision := decide(number); !slices.Equal(decision, decide(number+1)) {
			code = append(code, onlyIf(bpf.JumpLessOrEqual, uint32(number|table.SeccompMask), decision)...)
		}
	}
	return append(code, decide(highest+1)...)
}

// compileRules returns code that ends the filter with the action of the first rule that matches.
func compileRules(rules []specs.LinuxSyscall) (code program) {
	for _, rule := range rules {
		action := program{bpf.RetConstant{Val: unix.SECCOMP_RET_ALLOW}}
		if rule.Action != specs.ActAllow {
			action = program{fail(*rule.ErrnoRet)}
		}
		for _, condition := range rule.Args {
			action = compileCondition(condition, action)
		}
		code = append(code, action...)
	}
	return code
}

// compileCondition compares only the lower half of an argument, because the kernel ignores the upper half of each
// argument that the profile tests.
func compileCondition(condition specs.LinuxSeccompArg, then program) program {
	code := program{load(argsAt + argBytes*uint32(condition.Index))}
	value := uint32(condition.Value)

	switch condition.Op {
	case specs.OpEqualTo:
		return append(code, onlyIf(bpf.JumpEqual, value, then)...)
	case specs.OpLessThan:
		return append(code, onlyIf(bpf.JumpLessThan, value, then)...)
	case specs.OpMaskedEqual:
		code = append(code, bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: value})
		return append(code, onlyIf(bpf.JumpEqual, uint32(condition.ValueTwo), then)...)
	}
	panic("Docker's profile has the new operator " + condition.Op)
}

// onlyIf returns code that skips then, unless the loaded word passes a test.
func onlyIf(test bpf.JumpTest, value uint32, then program) program {
	if len(then) <= math.MaxUint8 {
		return append(program{bpf.JumpIf{Cond: test, Val: value, SkipFalse: uint8(len(then))}}, then...)
	}
	return append(program{bpf.JumpIf{Cond: test, Val: value, SkipTrue: 1}, bpf.Jump{Skip: uint32(len(then))}}, then...)
}

func load(offset uint32) bpf.Instruction { return bpf.LoadAbsolute{Off: offset, Size: 4} }

func fail(errno uint) bpf.Instruction {
	return bpf.RetConstant{Val: unix.SECCOMP_RET_ERRNO | uint32(errno)}
}
