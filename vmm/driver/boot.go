package driver

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// Command is the program that a shim executes, and where its output goes.
type Command struct {
	Argv, Env    []string
	Dir          string
	Output       shim.Log   // stdout and stderr
	Logs         []shim.Log // logs that the program opens itself; see place.withPipe
	PIDNamespace bool
	User         *shim.User
	Steps        *shim.Steps
	// KernelArgs are set if moveKernelArgs has removed them from argv.
	KernelArgs string
	// Jailed is set if the program enters the VM's jail and switches to the VM's user on its own.
	Jailed bool
	// Shape describes the machine for live migration, and is empty if the guest cannot migrate.
	Shape string
	// WritableDrives are QEMU's names of the drives that a live migration copies.
	WritableDrives []string
	// Balloon is the boot memory of a guest with a balloon, and otherwise 0.
	Balloon uint64 // MiB
}

const maxCmdline = 2047 // the kernel's limit on x86

// BalloonMiB returns the boot memory if the guest gets a balloon, and otherwise 0. PCI passthrough
// needs pinned memory, which excludes a balloon.
func (b Boot) BalloonMiB() uint64 {
	if len(b.Devices) > 0 {
		return 0
	}
	return b.MemoryMiB
}

// KernelFile is the name of the unpacked kernel in a VM's directory.
const KernelFile = "vmlinux"

// ensureELFKernel returns the path of the kernel in ELF format. A bzImage is unpacked into the state
// directory.
func ensureELFKernel(kernel, state string) (string, error) {
	f, err := os.Open(kernel)
	if err != nil {
		return "", err
	}
	defer f.Close()
	head := make([]byte, 4)
	if _, err := io.ReadFull(f, head); err == nil && string(head) == "\x7fELF" {
		return kernel, nil
	}
	packed, err := os.ReadFile(kernel)
	if err != nil {
		return "", err
	}
	elf, err := guest.Vmlinux(packed)
	if err != nil {
		return "", fmt.Errorf("this hypervisor boots only ELF kernels: %w; use a vmlinux", err)
	}
	path := filepath.Join(state, KernelFile)
	tmp := path + ".new"
	if err := os.WriteFile(tmp, elf, 0o600); err != nil {
		return "", err
	}
	return path, os.Rename(tmp, path)
}

// CommandLine returns the kernel command line: the given words, Blixard's parameters, and then the
// user's, which take precedence.
func (b Boot) CommandLine(words ...string) (string, error) {
	for _, w := range []string{"blixard.name=" + b.Name, "blixard.uid=" + b.Instance.UID} {
		if strings.ContainsFunc(w, func(r rune) bool { return r <= ' ' || r == '"' || r == 0x7f }) {
			return "", fmt.Errorf("%.100q can't be part of a kernel command line", w)
		}
		words = append(words, w)
	}
	words = append(words, fmt.Sprintf("blixard.attempt=%d", b.Instance.Attempt))
	for _, n := range b.NICs {
		words = append(words, n.GuestConfig.KernelArgs(b.Name)...)
	}
	if cmdline := b.Image.GetCmdline(); cmdline != "" {
		words = append(words, cmdline)
	}
	line := strings.Join(words, " ")
	if len(line) > maxCmdline {
		return "", fmt.Errorf("the kernel command line has %d bytes, including the arguments that Blixard adds, and the limit is %d: shorten boot.cmdline", len(line), maxCmdline)
	}
	return line, nil
}

// WithELFKernel returns b for a hypervisor that boots only ELF kernels.
func (b Boot) WithELFKernel() (Boot, error) {
	var err error
	b.Kernel, err = ensureELFKernel(b.Kernel, b.Dir.State)
	return b, err
}

// PciDevices is the directory of PCI devices in sysfs.
const PciDevices = "/sys/bus/pci/devices"

// ProgramFile is the name of the initrd with a container's configuration, in the VM's directory.
const ProgramFile = "initrd"

// UsesQ35 reports whether a spec runs on q35. PCI passthrough makes q35 the default, because devices
// expect a regular PCI bus.
func UsesQ35(spec *logv1.VMSpec) bool {
	return spec.GetMachine() == logv1.Machine_MACHINE_Q35 || spec.GetMachine() == 0 && len(spec.GetDevices()) > 0
}

// Boot holds the validated settings and prepared files of one start.
type Boot struct {
	Assignment *logv1.Assignment
	Name       string
	Instance   shim.Instance
	VCPUs      uint32
	MemoryMiB  uint64
	Kernel     string
	Initrd     string       // optional
	Image      *logv1.Image // options from the spec, such as the user's kernel arguments
	Disks      []storage.Disk
	NICs       []network.NIC
	Devices    []string // PCI addresses of the host
	Shares     []Share
	Dir        Dir
	Q35        bool // QEMU: a PC with PCI
	Program    bool // the guest runs the program of a container image
}

// Share is one shared directory of a boot.
type Share struct {
	Tag, Socket string
	Step        []string
}

// AddShareSteps adds a virtiofsd step for each share to c.
func (b Boot) AddShareSteps(c Command) Command {
	if len(b.Shares) == 0 {
		return c
	}
	c.PIDNamespace, c.Shape, c.Steps = true, "", new(shim.Steps) // no shape: open files in a share cannot migrate
	for _, s := range b.Shares {
		c.Steps.Beside = append(c.Steps.Beside, s.Step)
		c.Steps.Sockets = append(c.Steps.Sockets, s.Socket)
	}
	return c
}
