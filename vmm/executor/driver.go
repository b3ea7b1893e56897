package executor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/cloudhv"
	"github.com/blixard/blixard/vmm/driver/firecracker"
	"github.com/blixard/blixard/vmm/driver/process"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// isNixSpec reports whether Nix builds the VM.
func isNixSpec(spec *blixardv1.VMSpec) bool { return spec.GetNixos() != nil || spec.GetFlake() != nil }

// driverToStart returns the driver for an assignment.
func (h *Host) driverToStart(assignment *logv1.Assignment) (driver.Driver, error) {
	if h.cfg.DenyProcess && assignment.GetHypervisor() == blixardv1.Hypervisor_HYPERVISOR_PROCESS {
		return nil, errors.New("this host does not allow process VMs: restart the daemon with --allow process")
	}

	if !isNixSpec(assignment.GetSpec()) {
		if h.testedTools().areDoubtfulFor(assignment, h.cfg.KVM) {
			h.findTools(laterTestTimeout) // a VM must not fail, or be emulated, because of an earlier test
		}
		return h.hypervisorDriver(assignment.GetHypervisor())
	}

	if h.nix == nil {
		return nil, errors.New("this host can't build NixOS systems: install Nix, and restart the daemon with --allow nix")
	}
	if h.testedTools().isKVMDoubtful(h.cfg.KVM) {
		h.findTools(laterTestTimeout)
	}
	return h.nix, nil
}

// driverOf returns the driver that monitors an instance, even if its program is not installed.
func (h *Host) driverOf(rec *record) driver.Hypervisor {
	switch rec.Hypervisor {
	case blixardv1.Hypervisor_HYPERVISOR_QEMU:
		return qemu.New(qemu.Machine{KVM: h.hasKVM()}, h.cfg.Log)
	case blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		return cloudhv.New("", h.cfg.Log)
	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return firecracker.New("", "", nil)
	}

	return process.Driver{PIDNamespace: h.hasPIDNamespaces}
}

// hypervisorDriver returns the driver of a hypervisor, or why this host can't use it.
func (h *Host) hypervisorDriver(id blixardv1.Hypervisor) (driver.Driver, error) {
	found := h.installed(id)
	kind := hypervisor.Get(id)
	switch {
	case found.driver != nil:
		return found.driver, nil
	case kind == nil:
		return nil, fmt.Errorf("this version of Blixard does not support %v: upgrade this host", id)
	case !h.cfg.allowsHypervisor(id):
		return nil, fmt.Errorf("the configuration of this host does not allow %s", kind.Name)
	case errors.Is(found.err, errNotInstalled):
		return nil, fmt.Errorf("%s is not installed on this host: install %s", kind.Name, kind.Program)
	default:
		return nil, fmt.Errorf("%s is not usable on this host: %w", kind.Name, found.err)
	}
}

// builderFor returns what checks and builds the VMs of a driver.
func (h *Host) builderFor(drv driver.Driver) driver.Builder {
	if builder, ok := drv.(driver.Builder); ok {
		return builder
	}
	return h.images()
}

var errNotInstalled = errors.New("the program is not installed")

// findHypervisor locates and tests a hypervisor, and creates its driver.
func (h *Host) findHypervisor(ctx context.Context, kind hypervisor.Kind, useKVM bool) installedHypervisor {
	if kind.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_PROCESS {
		return installedHypervisor{version: process.Version, driver: process.Driver{PIDNamespace: h.hasPIDNamespaces}}
	}

	var found installedHypervisor
	program := cmp.Or(h.cfg.Programs[kind.Hypervisor], kind.Program)
	found.program, found.version, found.err = driver.FindProgram(ctx, program)
	found.file, _ = os.Stat(found.program) // nil after an error
	if errors.As(found.err, new(*exec.Error)) {
		found.err = fmt.Errorf("%w: %w", errNotInstalled, found.err)
	}
	if found.err != nil {
		return found
	}

	switch kind.Hypervisor {
	case blixardv1.Hypervisor_HYPERVISOR_QEMU:
		var machine qemu.Machine
		machine, found.err = qemu.Detect(ctx, found.program, useKVM, h.cfg.Log)
		if found.err == nil {
			machine.Version = found.version
			found.driver = qemu.New(machine, h.cfg.Log)
			found.cpus, found.cpusErr = machine.QueryCPUs(ctx)
		}

	case blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR:
		found.driver = cloudhv.New(found.program, h.cfg.Log)

	case blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		found.jailer, found.jailerWhy, found.err = h.findJailer(ctx, found)
		if found.err == nil {
			found.driver = firecracker.New(found.program, found.version, found.jailer)
		}
	}
	return found
}

// noJailer is the value of Config.Jailer that disables the jailer.
const noJailer = "none"

var errJailerRequired = errors.New("the jailer of --jailer is not usable")

// findJailer returns the jailer, or why Firecracker runs without it. Isolation must never be silently
// weaker than requested. So a configured jailer that is unusable is an error, and so is a test
// without a result.
func (h *Host) findJailer(ctx context.Context, found installedHypervisor) (jailer *firecracker.Jailer, why string, err error) {
	// This reason comes before all others, because it is also the only report of a missing seccomp filter.
	err = firecracker.CheckStatic(found.program)
	if h.cfg.Jailer == noJailer {
		why = "turned off by --jailer none"
		if err != nil {
			why += "; " + err.Error()
		}
		return nil, why, nil
	}

	if err == nil {
		jailer, err = h.checkJailer(ctx, found)
	}
	switch {
	case err == nil:
		return jailer, "", nil
	case errors.Is(err, driver.ErrNoAnswer):
		return nil, "", err
	case h.cfg.Jailer != "":
		return nil, "", fmt.Errorf("%w: %w", errJailerRequired, err)
	}
	return nil, err.Error(), nil
}

// checkJailer returns the jailer after a successful test.
func (h *Host) checkJailer(ctx context.Context, found installedHypervisor) (*firecracker.Jailer, error) {
	switch {
	case os.Geteuid() != 0:
		return nil, errors.New("the jailer requires root")
	case h.users == nil:
		return nil, errors.New("the jailer requires a user for each VM: see --vm-users")
	case !h.hasPIDNamespaces:
		return nil, errors.New("the daemon can't create PID namespaces")
	}

	jailer, err := firecracker.OpenJailer(ctx, cmp.Or(h.cfg.Jailer, "jailer"), found.version)
	if err != nil {
		return nil, err
	}
	if err := h.testJail(ctx, jailer, found.program); err != nil {
		return nil, fmt.Errorf("%s can't create a jail on this host: %w", jailer.Program, err)
	}
	return jailer, nil
}

// testJail starts a program in an empty jail.
func (h *Host) testJail(ctx context.Context, jailer *firecracker.Jailer, program string) error {
	mountPoint := filepath.Join(h.paths.run, driver.JailDir)
	if err := os.MkdirAll(mountPoint, 0o700); err != nil {
		return err
	}
	defer func() { _ = os.Remove(mountPoint) }() // the next test can reuse the directory

	argv, err := jailer.TestArgv(driver.Dir{Run: h.paths.run, User: new(h.users.Last())}, program)
	if err != nil {
		return err
	}
	_, err = driver.RunTest(ctx, h.cfg.Spawner.Command(ctx, argv))
	return err
}
