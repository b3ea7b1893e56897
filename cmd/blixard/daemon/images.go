package daemon

import (
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/vmm/distro"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
	"github.com/blixard/blixard/vmm/oci"
)

// containerConfig returns the configuration for storing container images. The result is nil on a machine that
// can't run guests, because neither its kernel nor its test boot would suit them.
func (d *daemon) containerConfig() *api.Containers {
	if !CanRunGuests {
		return nil
	}

	c := d.cfg
	return &api.Containers{
		Puller:  &oci.Puller{Registries: c.Registries},
		Mirrors: c.RegistryMirrors,
		Dir:     d.imagesDir(),
		Kernel:  d.findKernel,

		Distribution: distro.ID(os.DirFS("/")),
	}
}

// imagesDir returns the directory for the temporary files of images and kernels.
func (d *daemon) imagesDir() string { return filepath.Join(d.cfg.DataDir, "images") }

// AgentPath returns the path of the program that runs in guests. The file is next to blixard, or in ../libexec/blixard.
func AgentPath() string {
	self, _ := os.Executable() // after an error, ReadAgent reports that the agent is missing
	dir := filepath.Join("/", filepath.Dir(self))

	adjacent := filepath.Join(dir, agentName)
	packaged := filepath.Join(dir, "..", "libexec", "blixard", agentName)

	// After an error, ReadAgent reports it for the adjacent file.
	isAdjacent, err := vfs.Exists(vfs.OS, adjacent)
	isPackaged, _ := vfs.Exists(vfs.OS, packaged)
	if err == nil && !isAdjacent && isPackaged {
		return packaged
	}
	return adjacent
}

const agentName = "blixard-guest"

// ReadAgent returns the program at AgentPath, if guests can run it.
func ReadAgent() ([]byte, error) {
	path := AgentPath()
	program, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, &AgentError{Problem: "the agent for VMs with container images is missing", Remedy: "install " + path + " together with blixard"}
	}
	if err != nil {
		return nil, fmt.Errorf("read the agent for VMs with container images: %w", err)
	}

	if !isStatic(program) {
		return nil, &AgentError{Problem: "the agent " + path + " is not a static program", Remedy: "build it with CGO_ENABLED=0"}
	}
	return program, nil
}

// isStatic reports whether program is an ELF file that needs no dynamic linker.
func isStatic(program []byte) bool {
	file, err := elf.NewFile(bytes.NewReader(program))
	return err == nil && file.Section(".interp") == nil
}

// AgentError is the error of ReadAgent for an agent that is missing, or can't run in a guest.
type AgentError struct{ Problem, Remedy string }

func (e *AgentError) Error() string { return e.Problem + ": " + e.Remedy }

// FindKernel is [hostkernel.Find] for this machine.
func FindKernel(accept func(*hostkernel.Kernel) error) (*hostkernel.Kernel, error) {
	return findKernelFrom("", accept)
}

// findKernelFrom is FindKernel for a search that begins with a version, or for "" with the running kernel.
func findKernelFrom(version string, accept func(*hostkernel.Kernel) error) (*hostkernel.Kernel, error) {
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		return nil, fmt.Errorf("read the version of the running kernel: %w", err)
	}
	release := cmp.Or(version, unix.ByteSliceToString(name.Release[:]))
	return hostkernel.Find(os.DirFS("/"), release, accept, SetupCache())
}

// findKernel packs a kernel of this machine with the guest agent, and verifies it with a test boot. The result is
// nil, without an error, if the search reaches a kernel that is not wanted.
func (d *daemon) findKernel(ctx context.Context, first string, wanted func(version, agent string) bool) (*hostkernel.Packed, error) {
	agent, err := ReadAgent()
	if err != nil {
		return nil, err
	}
	var host *executor.Host // BootKernel also works without one
	if live := d.live.Load(); live != nil {
		host = live.host
	}

	var tested *hostkernel.Packed
	var lacksQEMU bool
	test := func(kernel *hostkernel.Kernel) error {
		if !wanted(kernel.Version, hostkernel.AgentDigest(agent)) {
			return nil
		}
		packed, err := kernel.Pack(d.imagesDir(), agent)
		if err != nil {
			return err
		}

		console, err := host.BootKernel(ctx, packed.Kernel, packed.Initrd)
		lacksQEMU = errors.Is(err, exec.ErrNotFound)
		if err == nil {
			err = hostkernel.CheckConsole(console)
		}
		if err != nil {
			packed.Close()
			return err
		}
		tested = packed
		return nil
	}
	_, err = findKernelFrom(first, test)

	// Without QEMU no kernel passes the test, so the remedy is not another kernel.
	if missing, ok := errors.AsType[*hostkernel.NotFoundError](err); ok && lacksQEMU {
		missing.Advice = distro.Detect(os.DirFS("/")).QEMU
	}
	return tested, err
}

// SetupCache returns where scripts/setup keeps a kernel for machines without one, such as containers.
func SetupCache() string {
	if dir := os.Getenv("BLIXARD_CACHE"); dir != "" {
		return dir
	}
	dir, err := os.UserCacheDir()
	if err != nil {
		return "/nonexistent"
	}
	return filepath.Join(dir, "blixard")
}
