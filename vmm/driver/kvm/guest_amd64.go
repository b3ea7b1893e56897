package kvm

import (
	"encoding/binary"
	"fmt"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The parts of linux/kvm.h that one counting guest needs.
const (
	getAPIVersion       = 0xae00
	createVM            = 0xae01
	getVCPUMmapSize     = 0xae04
	getSupportedCPUID   = 0xc008ae05
	createVCPU          = 0xae41
	setCPUID            = 0x4008ae90
	setUserMemoryRegion = 0x4020ae46
	run                 = 0xae80
	setRegs             = 0x4090ae82
	getSregs            = 0x8138ae83
	setSregs            = 0x4138ae84

	apiVersion   = 12
	exitHLT      = 5
	exitReasonAt = 8 // in struct kvm_run
)

type memoryRegion struct {
	slot, flags            uint32
	guest, size, userspace uint64
}

type regs struct {
	rax, rbx, rcx, rdx, rsi, rdi, rsp, rbp uint64
	r8, r9, r10, r11, r12, r13, r14, r15   uint64
	rip, rflags                            uint64
}

type segment struct {
	base                           uint64
	limit                          uint32
	selector                       uint16
	typ, present, dpl, db, s, l, g uint8
	avl, unusable, _               uint8
}

type table struct {
	base  uint64
	limit uint16
	_     [3]uint16
}

type sregs struct {
	cs, ds, es, fs, gs, ss, tr, ldt segment
	gdt, idt                        table
	cr0, cr2, cr3, cr4, cr8         uint64
	efer, apic                      uint64
	interrupts                      [4]uint64
}

// code counts rcx down from 100,000 and halts.
var code = []byte{
	0x48, 0xc7, 0xc1, 0xa0, 0x86, 0x01, 0x00, // mov rcx, 100000
	0x48, 0xff, 0xc9, // dec rcx
	0x75, 0xfb, // jnz back
	0xf4, // hlt
}

// Guest-physical addresses. The first 2 MiB are mapped onto themselves.
const (
	memory  = 1 << 21
	pml4    = 0x1000
	pdpt    = 0x2000
	pd      = 0x3000
	program = 0x4000
)

// Bits of an entry in a page table.
const (
	pagePresent  = 1 << 0
	pageWritable = 1 << 1
	pageLarge    = 1 << 7 // the entry maps 2 MiB
)

// Bits of the processor's registers.
const (
	cr0ProtectedMode    = 1 << 0
	cr0Paging           = 1 << 31
	cr4AddressExtension = 1 << 5
	eferLongModeEnabled = 1 << 8
	eferLongModeActive  = 1 << 10
	rflagsAlwaysSet     = 1 << 1
)

// count runs the guest in long mode, up to rounds times, and returns the duration of the
// fastest round. Nothing is released, because the process exits afterwards.
func count() (time.Duration, error) {
	runtime.LockOSThread() // a vCPU belongs to its thread

	kvm, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open %s: %w", device, err)
	}
	if version, err := ioctl(kvm, getAPIVersion, nil); err != nil || version != apiVersion {
		return 0, fmt.Errorf("KVM's API has version %d (%v), not %d", version, err, apiVersion)
	}

	vm, err := ioctl(kvm, createVM, nil)
	if err != nil {
		return 0, fmt.Errorf("make a VM: %w", err)
	}
	if err := loadMemory(vm); err != nil {
		return 0, err
	}
	cpu, err := newProcessor(kvm, vm)
	if err != nil {
		return 0, err
	}

	fastest := probeTimeout
	for range rounds {
		took, err := cpu.runCode()
		if err != nil {
			return 0, err
		}
		fastest = min(fastest, took)
		if fastest <= fast {
			break
		}
	}
	return fastest, nil
}

// loadMemory gives a VM its memory, with the page tables and the code.
func loadMemory(vm int) error {
	mem, err := unix.Mmap(-1, 0, memory, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	if err != nil {
		return fmt.Errorf("allocate the guest's memory: %w", err)
	}

	// The first entry of each table points to the next table, and that of the last one to address 0.
	const usable = pagePresent | pageWritable
	binary.LittleEndian.PutUint64(mem[pml4:], pdpt|usable)
	binary.LittleEndian.PutUint64(mem[pdpt:], pd|usable)
	binary.LittleEndian.PutUint64(mem[pd:], usable|pageLarge)
	copy(mem[program:], code)

	address := uintptr(unsafe.Pointer(&mem[0]))
	region := memoryRegion{size: memory, userspace: uint64(address)}
	if _, err := ioctl(vm, setUserMemoryRegion, unsafe.Pointer(&region)); err != nil {
		return fmt.Errorf("set up the guest's memory: %w", err)
	}
	return nil
}

// processor is a vCPU.
type processor struct {
	fd    int
	state []byte // struct kvm_run
}

// newProcessor adds a vCPU in long mode to a VM.
func newProcessor(kvm, vm int) (processor, error) {
	vcpu, err := ioctl(vm, createVCPU, nil)
	if err != nil {
		return processor{}, fmt.Errorf("create a vCPU: %w", err)
	}

	size, err := ioctl(kvm, getVCPUMmapSize, nil)
	if err != nil {
		return processor{}, fmt.Errorf("read the size of the vCPU's state: %w", err)
	}
	state, err := unix.Mmap(vcpu, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return processor{}, fmt.Errorf("map the state of the vCPU: %w", err)
	}

	if err := enableCPUFeatures(kvm, vcpu); err != nil {
		return processor{}, err
	}
	if err := enterLongMode(vcpu); err != nil {
		return processor{}, err
	}
	return processor{fd: vcpu, state: state}, nil
}

// runCode runs the guest's code from its beginning to its HLT, and returns how long that took.
func (p processor) runCode() (time.Duration, error) {
	registers := regs{rip: program, rflags: rflagsAlwaysSet}
	if _, err := ioctl(p.fd, setRegs, unsafe.Pointer(&registers)); err != nil {
		return 0, fmt.Errorf("set the processor's registers: %w", err)
	}

	begin := time.Now()
	if _, err := ioctl(p.fd, run, nil); err != nil {
		return 0, fmt.Errorf("run: %w", err)
	}
	took := time.Since(begin)

	if reason := binary.LittleEndian.Uint32(p.state[exitReasonAt:]); reason != exitHLT {
		return 0, fmt.Errorf("the guest ended for reason %d, not at its HLT", reason)
	}
	return took, nil
}

// enableCPUFeatures gives the vCPU all supported CPUID features. Linux 6.1.195 and newer reject long
// mode unless the CPUID includes it.
func enableCPUFeatures(kvm, vcpu int) error {
	// struct kvm_cpuid2 is a header with the number of entries, followed by the entries.
	const (
		headerBytes = 8
		entryBytes  = 40
		maxEntries  = 256
	)
	cpuid := make([]byte, headerBytes+maxEntries*entryBytes)
	binary.LittleEndian.PutUint32(cpuid, maxEntries)

	if _, err := ioctl(kvm, getSupportedCPUID, unsafe.Pointer(&cpuid[0])); err != nil {
		return fmt.Errorf("read the supported CPUID: %w", err)
	}
	if _, err := ioctl(vcpu, setCPUID, unsafe.Pointer(&cpuid[0])); err != nil {
		return fmt.Errorf("set the CPUID: %w", err)
	}
	return nil
}

// Segments that span all addresses. See the Intel SDM, volume 3A, section 3.4.5.
var (
	codeSegment = segment{limit: 0xffffffff, selector: 8, typ: 11, present: 1, s: 1, l: 1, g: 1}  // executable, 64 bits
	dataSegment = segment{limit: 0xffffffff, selector: 16, typ: 3, present: 1, s: 1, db: 1, g: 1} // writable
)

func enterLongMode(vcpu int) error {
	var registers sregs
	if _, err := ioctl(vcpu, getSregs, unsafe.Pointer(&registers)); err != nil {
		return fmt.Errorf("read the processor's registers: %w", err)
	}

	registers.cr3 = pml4
	registers.cr4 = cr4AddressExtension
	registers.cr0 = cr0Paging | cr0ProtectedMode
	registers.efer = eferLongModeActive | eferLongModeEnabled

	registers.cs = codeSegment
	registers.ds = dataSegment
	registers.es = dataSegment
	registers.fs = dataSegment
	registers.gs = dataSegment
	registers.ss = dataSegment

	if _, err := ioctl(vcpu, setSregs, unsafe.Pointer(&registers)); err != nil {
		return fmt.Errorf("enter long mode: %w", err)
	}
	return nil
}

// ioctl sends a request, and repeats it after a signal. A nil argument is passed as 0.
func ioctl(fd int, request uintptr, argument unsafe.Pointer) (int, error) {
	for {
		result, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(argument))
		if errno == 0 {
			return int(result), nil
		}
		if errno != unix.EINTR {
			return int(result), errno
		}
	}
}
