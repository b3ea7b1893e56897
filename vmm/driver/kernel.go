package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/confine"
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

// Any editor can upload a kernel, and no cgroup of a VM limits the job that unpacks it. So only a few jobs run at
// once, for a limited size and time.
const (
	maxPackedKernelMiB   = 128
	maxUnpackedKernelMiB = 256
	unpackTimeout        = 5 * time.Minute
)

var (
	unpacking = make(chan struct{}, 4)
	unpackJob = confine.Job[int64, struct{}]{Name: "blixard-unpack-kernel", Work: unpackKernel}
)

func init() { unpackJob.ServeIfChild() }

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

	unpacked, err := durable.Create(filepath.Join(state, KernelFile), 0o600)
	if err != nil {
		return "", fmt.Errorf("store the unpacked kernel: %w", err)
	}
	defer unpacked.Close() // Commit has synced the data

	if err := runUnpackJob(f, info.Size(), unpacked); err != nil {
		return "", fmt.Errorf("unpack the kernel: %w", err)
	}
	if err := unpacked.Commit(); err != nil {
		return "", fmt.Errorf("store the unpacked kernel: %w", err)
	}
	return unpacked.Name(), nil
}

// runUnpackJob writes the ELF kernel of a bzImage of size bytes to out.
//
// The job gets a pipe instead of the file, because it can't use the blocks that a file system reserves for root.
// Each start unpacks the kernel, so a VM could otherwise not restart on a disk that guests have filled.
func runUnpackJob(packed *os.File, size int64, out io.Writer) error {
	unpacking <- struct{}{}
	defer func() { <-unpacking }()
	ctx, cancel := context.WithTimeout(context.Background(), unpackTimeout)
	defer cancel()

	fromJob, toDaemon, err := os.Pipe()
	if err != nil {
		return err
	}
	copied := make(chan error, 1)
	go func() {
		defer fromJob.Close() // fails the writes of a job that has more
		_, err := io.Copy(out, io.LimitReader(fromJob, maxUnpackedKernelMiB<<20))
		copied <- err
	}()

	_, jobErr := unpackJob.Run(ctx, size, confine.NoInput, packed, toDaemon)
	_ = toDaemon.Close() // a pipe has nothing to flush

	// After a failed copy, the job reports only a broken pipe.
	return cmp.Or(<-copied, jobErr)
}

// unpackKernel reads a bzImage of size bytes from the first file, and writes its ELF kernel to the second.
func unpackKernel(size int64, _ io.Reader, files []*os.File) (none struct{}, _ error) {
	err := guest.Vmlinux(files[1], io.NewSectionReader(files[0], 0, size))
	if errors.Is(err, guest.ErrKernel) {
		return none, fmt.Errorf("this hypervisor boots only ELF kernels: %w; use a vmlinux", err)
	}
	return none, err
}
