package driver

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest"
)

const maxCmdline = 2047 // the kernel's limit on x86

// CommandLine returns the kernel command line: the given arguments, Blixard's parameters, and then the
// user's, which take precedence. A line of more than 2047 bytes is an error.
func (b Boot) CommandLine(args ...string) (string, error) {
	if b.Program {
		args = append(args, "loglevel=3") // hides errors about hardware that a microVM lacks, until the agent starts
	}

	for _, param := range []string{"blixard.name=" + b.Name, "blixard.uid=" + b.Instance.UID} {
		if strings.ContainsFunc(param, breaksParam) {
			return "", fmt.Errorf("%.100q can't be part of a kernel command line", param)
		}
		args = append(args, param)
	}
	args = append(args, fmt.Sprintf("blixard.attempt=%d", b.Instance.Attempt))
	if !b.Program { // container.Config has the interfaces, because those of a pod don't fit here
		for _, nic := range b.NICs {
			args = append(args, nic.GuestConfig.KernelArgs(b.Name)...)
		}
	}

	if userArgs := b.Image.GetCmdline(); userArgs != "" {
		args = append(args, userArgs)
	}

	line := strings.Join(args, " ")
	if len(line) > maxCmdline {
		return "", fmt.Errorf("the kernel command line has %d bytes, including the arguments that Blixard adds, "+
			"and the limit is %d: shorten boot.cmdline", len(line), maxCmdline)
	}
	return line, nil
}

// breaksParam reports whether r can't be part of an unquoted kernel parameter.
func breaksParam(r rune) bool { return r == ' ' || r == '"' || isControl(r) }

// WithELFKernel returns b for a hypervisor that boots only ELF kernels.
func (b Boot) WithELFKernel() (Boot, error) {
	var err error
	b.Kernel, err = ensureELFKernel(b.Kernel, b.Dir.State)
	return b, err
}

// elfMagic is the beginning of each ELF file.
const elfMagic = "\x7fELF"

// Any editor can upload a kernel, and the daemon unpacks it in memory that no cgroup of a VM limits. So it
// unpacks only a few at a time, of a limited size.
const maxPackedKernelMiB = 128

var unpacking = make(chan struct{}, 4)

// ensureELFKernel returns the path of the kernel in ELF format. A bzImage is unpacked into the state
// directory.
func ensureELFKernel(kernel, state string) (string, error) {
	f, err := os.Open(kernel)
	if err != nil {
		return "", fmt.Errorf("read the kernel: %w", err)
	}
	defer f.Close()

	magic := make([]byte, len(elfMagic))
	if _, err := io.ReadFull(f, magic); err == nil && string(magic) == elfMagic {
		return kernel, nil
	}

	info, err := f.Stat()
	if err != nil {
		return "", fmt.Errorf("read the kernel: %w", err)
	}
	if info.Size() > maxPackedKernelMiB<<20 {
		return "", fmt.Errorf("the compressed kernel has %d bytes, and the limit is %d MiB: use a vmlinux", info.Size(), maxPackedKernelMiB)
	}

	unpacking <- struct{}{}
	defer func() { <-unpacking }()
	packed, err := os.ReadFile(kernel)
	if err != nil {
		return "", fmt.Errorf("read the kernel: %w", err)
	}
	unpacked, err := guest.Vmlinux(packed)
	if err != nil {
		return "", fmt.Errorf("this hypervisor boots only ELF kernels: %w; use a vmlinux", err)
	}

	path := filepath.Join(state, KernelFile)
	if err := durable.WriteFile(path, unpacked, 0o600); err != nil {
		return "", fmt.Errorf("store the unpacked kernel: %w", err)
	}
	return path, nil
}
