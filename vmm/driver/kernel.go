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

// CommandLine returns the kernel command line: the given words, Blixard's parameters, and then the
// user's, which take precedence.
func (b Boot) CommandLine(args ...string) (string, error) {
	if b.Program {
		args = append(args, "loglevel=3") // hides errors about hardware that a microVM lacks, until the agent starts
	}
	for _, w := range []string{"blixard.name=" + b.Name, "blixard.uid=" + b.Instance.UID} {
		if strings.ContainsFunc(w, func(r rune) bool { return r <= ' ' || r == '"' || r == 0x7f }) {
			return "", fmt.Errorf("%.100q can't be part of a kernel command line", w)
		}
		args = append(args, w)
	}
	args = append(args, fmt.Sprintf("blixard.attempt=%d", b.Instance.Attempt))
	for _, n := range b.NICs {
		args = append(args, n.GuestConfig.KernelArgs(b.Name)...)
	}
	if cmdline := b.Image.GetCmdline(); cmdline != "" {
		args = append(args, cmdline)
	}
	line := strings.Join(args, " ")
	if len(line) > maxCmdline {
		return "", fmt.Errorf("the kernel command line has %d bytes, including the arguments that Blixard adds, and the limit is %d: shorten boot.cmdline",
			len(line), maxCmdline)
	}
	return line, nil
}

// WithELFKernel returns b for a hypervisor that boots only ELF kernels.
func (b Boot) WithELFKernel() (Boot, error) {
	var err error
	b.Kernel, err = ensureELFKernel(b.Kernel, b.Dir.State)
	return b, err
}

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
	unpacked, err := guest.Vmlinux(packed)
	if err != nil {
		return "", fmt.Errorf("this hypervisor boots only ELF kernels: %w; use a vmlinux", err)
	}
	path := filepath.Join(state, KernelFile)
	return path, durable.WriteFile(path, unpacked, 0o600)
}
